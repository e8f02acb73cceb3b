-- Reads keys and the log.
--
-- No function that reads is declared STABLE. Its queries would then share one snapshot, which is taken before the tables are
-- locked, and would find a table empty that `kvdb_rewrite` has truncated in between. So each query must be correct by itself.

-- Returns the first row of every read: as its number the newest revision that can be read, as `modified` the oldest one, and as
-- `created` the oldest one for a list that has begun. Its version is NULL unless the revision `wanted` was lost.
--
-- It fails on an incomplete store. A parallel restore can load `meta` early, so this also checks the two tables that have the
-- revisions.
CREATE OR REPLACE FUNCTION horizon(wanted bigint DEFAULT NULL) RETURNS answer LANGUAGE plpgsql AS $$
DECLARE
    ignored text;
    logged bigint;
    newest bigint;
    oldest bigint;
    begun bigint;
    after_loss bigint;
BEGIN
    -- Behind a pooler, a client does not notice that its server was replaced.
    IF pg_is_in_recovery() THEN
        RAISE EXCEPTION 'the server is a replica' USING ERRCODE = '25006';
    END IF;
    -- Searching `log` from its end would step through all rows of a write that isn't committed. So would a search for
    -- revision 1, which has no row.
    SELECT (
            SELECT revision FROM log WHERE revision >= (SELECT nullif(revision, 1) FROM flushed ORDER BY revision DESC LIMIT 1)
            ORDER BY revision, sub LIMIT 1
        ),
        (SELECT revision FROM flushed ORDER BY revision DESC LIMIT 1),
        (SELECT last_value FROM compacted), (SELECT last_value FROM pruned)
        INTO logged, newest, oldest, begun;
    ignored := kvdb_identity();
    -- The rows of the last revision are never pruned, and a new store is at revision 1 without any.
    IF (coalesce(logged, 1) >= newest) IS NOT TRUE THEN
        RAISE EXCEPTION 'the store is incomplete: the table %.% lacks rows. Wait if a restore is running, or else restore it again',
            current_schema(), CASE WHEN newest IS NULL THEN 'flushed' ELSE 'log' END USING ERRCODE = '57P03';
    END IF;
    -- This comes after `newest`: a reader that sees a revision above lost ones must also see that these are lost.
    IF wanted IS NOT NULL THEN
        SELECT upto + 1 INTO after_loss FROM (SELECT upto FROM lost WHERE since <= wanted ORDER BY since DESC LIMIT 1) AS last
            WHERE wanted <= upto;
    END IF;
    RETURN (0, 0, newest, NULL, NULL, greatest(oldest, after_loss), greatest(begun, after_loss), after_loss, NULL, NULL)::answer;
END $$;

-- Returns `horizon` to clients.
CREATE OR REPLACE FUNCTION read_horizon() RETURNS answer
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
BEGIN
    RETURN horizon();
END $$;

-- Reads keys at revision `upto`, or now if it is NULL. Row n has the n-th key, if it exists.
--
-- Without `key >= name`, the search for a key's last row would compare all other keys on the index page, too.
CREATE OR REPLACE FUNCTION get(wanted bytea[], upto bigint) RETURNS SETOF answer
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    now answer := horizon(upto);
BEGIN
    RETURN NEXT now;
    IF upto > now.number OR upto < now.modified THEN
        RETURN;
    END IF;
    upto := least(upto, now.number);
    RETURN QUERY SELECT n::int, 0, NULL::bigint, NULL::bytea, value, revision, created, version, lease, ttl
        FROM unnest(wanted) WITH ORDINALITY AS gets (name, n) CROSS JOIN LATERAL (
            SELECT * FROM log WHERE key >= name AND (key, revision) <= (name, upto) ORDER BY key DESC, revision DESC LIMIT 1
        ) AS found WHERE state = 0;
END $$;

-- Lists the keys from `first` to before `until` at revision `upto`, or now if it is NULL: at most `most` keys, and about
-- `bytes` bytes. `begun`: this is not the first page. `flags` as in `write`.
--
-- The last row has as its part 1 if there may be more, and as its number the size of the whole range.
--
-- Each query finds the keys that exist now, and with them those that were deleted after the revision: there are few of these.
-- Both sources of names are sorted, so that the planner merges them and stops at the end of the page. `IS TRUE` keeps it from
-- the index on keys, which would find all their versions.
CREATE OR REPLACE FUNCTION list(
    first bytea, until bytea, upto bigint, begun bool, most bigint, bytes bigint, in_reverse bool, flags int
) RETURNS SETOF answer
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    now answer := horizon(upto);
    found_rows refcursor;
    n bigint := 0;
    size bigint := 0;
    total bigint;
    l log;
BEGIN
    RETURN NEXT now;
    IF upto > now.number OR upto < (CASE WHEN begun THEN now.created ELSE now.modified END) THEN
        RETURN;
    END IF;
    upto := least(upto, now.number);
    IF flags & 8 <> 0 THEN
        total := CASE WHEN EXISTS (SELECT FROM log WHERE revision > upto) THEN (
            SELECT count(*) FROM (
                SELECT key FROM head WHERE key >= first AND key < until
                UNION
                SELECT key FROM log WHERE revision > upto AND state <> 0 AND (key >= first AND key < until) IS TRUE
            ) AS names CROSS JOIN LATERAL (
                SELECT key, state FROM log WHERE log.key >= names.key AND (log.key, log.revision) <= (names.key, upto)
                ORDER BY log.key DESC, log.revision DESC LIMIT 1
            ) AS was WHERE was.key = names.key AND was.state = 0
        ) ELSE (SELECT count(*) FROM head WHERE key >= first AND key < until) END;
    END IF;
    -- Names need no search in `log` if the range hasn't changed since the revision.
    IF flags & 16 <> 0 AND NOT in_reverse THEN
        RETURN QUERY SELECT 1, 2, NULL::bigint, key, NULL::bytea, NULL::bigint, NULL::bigint, NULL::bigint, NULL::bigint, NULL::bigint
            FROM head WHERE key >= first AND key < until
                AND NOT EXISTS (SELECT FROM log WHERE revision > upto AND (log.key >= first AND log.key < until) IS TRUE)
            ORDER BY key LIMIT most;
        GET DIAGNOSTICS n = ROW_COUNT;
    END IF;
    IF most > 0 AND n = 0 THEN
        IF in_reverse THEN
            OPEN found_rows FOR
                WITH gone AS MATERIALIZED (
                    SELECT DISTINCT key FROM log WHERE revision > upto AND state <> 0 AND (key >= first AND key < until) IS TRUE
                        AND NOT EXISTS (SELECT FROM head WHERE head.key = log.key)
                )
                SELECT was.* FROM (
                    (SELECT key FROM head WHERE key >= first AND key < until ORDER BY key DESC)
                    UNION ALL (SELECT key FROM gone ORDER BY key DESC) ORDER BY key DESC
                ) AS names CROSS JOIN LATERAL (
                    SELECT * FROM log WHERE log.key >= names.key AND (log.key, log.revision) <= (names.key, upto)
                    ORDER BY log.key DESC, log.revision DESC LIMIT 1
                ) AS was WHERE was.key = names.key AND was.state = 0 ORDER BY names.key DESC LIMIT most;
        ELSE
            OPEN found_rows FOR
                WITH gone AS MATERIALIZED (
                    SELECT DISTINCT key FROM log WHERE revision > upto AND state <> 0 AND (key >= first AND key < until) IS TRUE
                        AND NOT EXISTS (SELECT FROM head WHERE head.key = log.key)
                )
                SELECT was.* FROM (
                    (SELECT key FROM head WHERE key >= first AND key < until ORDER BY key)
                    UNION ALL (SELECT key FROM gone ORDER BY key) ORDER BY key
                ) AS names CROSS JOIN LATERAL (
                    SELECT * FROM log WHERE log.key >= names.key AND (log.key, log.revision) <= (names.key, upto)
                    ORDER BY log.key DESC, log.revision DESC LIMIT 1
                ) AS was WHERE was.key = names.key AND was.state = 0 ORDER BY names.key LIMIT most;
        END IF;
        LOOP
            FETCH found_rows INTO l;
            EXIT WHEN NOT FOUND;
            n := n + 1;
            size := size + length(l.key) + CASE WHEN flags & 4 = 0 THEN length(l.value) ELSE 0 END;
            RETURN NEXT (
                1, 2, NULL, l.key, CASE WHEN flags & 4 = 0 THEN l.value END, l.revision, l.created, l.version, l.lease, l.ttl
            )::answer;
            EXIT WHEN size >= bytes;
        END LOOP;
        CLOSE found_rows;
    END IF;
    -- `prune` may have deleted rows after `horizon` was asked. The next attempt finds that out.
    IF upto < (SELECT last_value FROM pruned) THEN
        RAISE EXCEPTION 'the history was deleted while it was read' USING ERRCODE = '57P03';
    END IF;
    RETURN NEXT (1, (n = most OR size >= bytes)::int, total, NULL, NULL, NULL, NULL, NULL, NULL, NULL)::answer;
END $$;

-- Reads the log after position (`after`, `after_sub`), for the keys from `first` to before `until`: at most `most` changes
-- and about `bytes` bytes. `op` is the position in the revision, `number` the state. The next row (part 1) is the entry before
-- it, for a deletion or if `previous` asks for it.
--
-- The last row has op -1, and as its part 1 if there may be more.
CREATE OR REPLACE FUNCTION changes(
    after bigint, after_sub int, first bytea, until bytea, most bigint, bytes bigint, previous bool
) RETURNS SETOF answer
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    now answer := horizon(after);
    n bigint := 0;
    size bigint := 0;
    l log;
    was log;
BEGIN
    -- The watch may have read revisions that a restore has lost. A write's first steps find that out.
    IF after > now.number THEN
        PERFORM begin_write();
        PERFORM publish();
        now := horizon(after);
    END IF;
    RETURN NEXT now;
    IF after < now.created OR after > now.number THEN
        RETURN;
    END IF;
    FOR l IN
        SELECT * FROM log WHERE (revision, sub) > (after, after_sub) AND revision <= now.number
            AND (key >= first AND key < until) IS TRUE ORDER BY revision, sub LIMIT most
    LOOP
        n := n + 1;
        size := size + length(l.key) + coalesce(length(l.value), 0);
        RETURN NEXT (
            l.sub + 1, 0, l.state, l.key, l.value, l.revision, l.created, l.version, l.lease, l.ttl
        )::answer;
        IF previous OR l.state <> 0 THEN
            SELECT * INTO was FROM log WHERE (key, revision) < (l.key, l.revision) ORDER BY key DESC, revision DESC LIMIT 1;
            IF was.key = l.key AND was.state = 0 THEN
                size := size + length(was.value);
                RETURN NEXT (
                    l.sub + 1, 1, NULL, NULL, was.value, was.revision, was.created, was.version, was.lease, was.ttl
                )::answer;
            END IF;
        END IF;
        EXIT WHEN size >= bytes;
    END LOOP;
    -- `prune` may have deleted rows after `horizon` was asked. The next attempt finds that out.
    IF after < (SELECT last_value FROM pruned) THEN
        RAISE EXCEPTION 'the history was deleted while it was read' USING ERRCODE = '57P03';
    END IF;
    RETURN NEXT (-1, (n = most OR size >= bytes)::int, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL)::answer;
END $$;
