-- Level 2 of a kvdb store. Run it as the owner, with the search path set to the schema of the store.
--
-- Clients of level 1 stay connected and keep working, so `hello` still returns version 1. The schema may have objects of an
-- app: each statement names what it changes, and new names begin with `kvdb_`. There is no new table, which would halt the
-- subscribers of a publication.

-- Clients read the body from the catalog, which needs no right.
CREATE FUNCTION kvdb_level() RETURNS int LANGUAGE sql AS 'SELECT 2';

-- Vacuum cuts empty pages off a table under an exclusive lock, which a replica must replay.
ALTER TABLE log SET (vacuum_truncate = false, toast.vacuum_truncate = false);
ALTER TABLE head SET (vacuum_truncate = false, toast.vacuum_truncate = false);
ALTER TABLE flushed SET (vacuum_truncate = false);
ALTER TABLE leases SET (vacuum_truncate = false);
ALTER TABLE deadlines SET (vacuum_truncate = false);

-- TRUNCATE takes that lock, too. Only the option `rewrite_tables` asks for it; clients of level 1 call `shrink` unasked.
ALTER FUNCTION shrink(bigint) RENAME TO kvdb_rewrite;
CREATE FUNCTION shrink(least_dead bigint) RETURNS int LANGUAGE sql AS 'SELECT 0';

-- As in level 1, with a time limit for a client that does not read its reply. The server sends a large reply before the
-- commit, while other writers wait.
CREATE OR REPLACE FUNCTION begin_write(alone bool DEFAULT false) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    ignored text := set_config('tcp_user_timeout', '5s', true);
    last bigint;
BEGIN
    IF alone AND pg_try_advisory_xact_lock(1802921058, 'log'::regclass::oid::int) THEN
        IF current_setting('synchronous_commit') = 'off' THEN
            ignored := set_config('synchronous_commit', 'on', true);
        END IF;
    ELSE
        ignored := set_config('synchronous_commit', 'off', true);
        PERFORM pg_advisory_xact_lock(1802921058, 'log'::regclass::oid::int);
    END IF;
    SELECT revision INTO last FROM log ORDER BY revision DESC, sub DESC LIMIT 1;
    last := coalesce(last, 1);
    IF current_setting('kvdb.timeline', true) IS DISTINCT FROM 'log'::regclass::oid::text THEN
        last := follow_timeline(last);
    END IF;
    RETURN last;
END $$;

-- A dump has no rows of a materialized view, so each restore draws a new id. That also works between servers that were made
-- from one disk image, where all other numbers can be equal.
CREATE MATERIALIZED VIEW kvdb_copy AS SELECT gen_random_uuid() AS id;

-- Names this copy of the store. A part that the server lacks or refuses is left out.
CREATE FUNCTION kvdb_identity() RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    parts text := 'log'::regclass::oid;
    query text;
    part text;
BEGIN
    FOREACH query IN ARRAY ARRAY[
        'SELECT left(pg_walfile_name(pg_current_wal_insert_lsn()), 8)',
        'SELECT system_identifier FROM pg_control_system()',
        'SELECT oid FROM pg_database WHERE datname = current_database()',
        'SELECT id FROM kvdb_copy'
    ] LOOP
        BEGIN
            EXECUTE query INTO part;
        EXCEPTION WHEN OTHERS THEN
            part := '-';
        END;
        parts := concat(parts, ' ', part);
    END LOOP;
    RETURN parts;
END $$;
REVOKE ALL ON FUNCTION kvdb_identity() FROM PUBLIC;

-- Revisions go on without a jump, unless the store was ever moved: then level 1 may have missed a second restore.
DO $$
BEGIN
    PERFORM pg_advisory_xact_lock(1802921058, 'log'::regclass::oid::int);
    PERFORM follow_timeline(coalesce(max(revision), 1)) FROM log;
    UPDATE meta SET timeline = kvdb_identity() WHERE NOT EXISTS (SELECT FROM lost);
    PERFORM set_config('kvdb.timeline', '', false);
END $$;

-- As in level 1, with `kvdb_identity`.
CREATE OR REPLACE FUNCTION follow_timeline(newest bigint) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    present text := kvdb_identity();
    ahead bigint := greatest(newest + 1000000, (extract(epoch FROM clock_timestamp()) * 1000000)::bigint);
BEGIN
    IF pg_is_in_recovery() THEN
        RETURN newest;
    END IF;
    PERFORM set_config('kvdb.timeline', 'log'::regclass::oid::text, false);
    IF present = (SELECT timeline FROM meta) THEN
        RETURN newest;
    END IF;
    UPDATE meta SET timeline = present;
    INSERT INTO lost VALUES (newest + 1, ahead - 1);
    INSERT INTO log VALUES (ahead, 0, 1, ahead, 0, NULL, NULL, decode(repeat('ff', 2561), 'hex'), NULL);
    RETURN ahead;
END $$;

-- As in level 1, but the entries before the changes count for `bytes`, too, and a restore is noticed before the first write.
CREATE OR REPLACE FUNCTION changes(
    after bigint, after_sub int, first bytea, until bytea, most bigint, bytes bigint, previous bool
) RETURNS SETOF answer LANGUAGE plpgsql AS $$
DECLARE
    now answer := horizon(after);
    n bigint := 0;
    size bigint := 0;
    l log;
    was log;
BEGIN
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

-- The last mark of `kvdb_trim`: its time in seconds, and the newest and the oldest revision that could be read then.
CREATE SEQUENCE kvdb_marked_at;
CREATE SEQUENCE kvdb_marked_newest;
CREATE SEQUENCE kvdb_marked_oldest;
-- Reads below this revision have been refused for at least a minute.
CREATE SEQUENCE kvdb_prunable;

-- The most revisions that a client has asked to keep. Clients without a value of their own keep as many.
CREATE SEQUENCE kvdb_kept START 10000;

CREATE FUNCTION kvdb_keep(kept bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ignored text := set_config('synchronous_commit', 'off', true);
    wanted bigint := coalesce(nullif(kept, 0), 1e18);
BEGIN
    PERFORM pg_advisory_xact_lock(1802921058, 'kvdb_kept'::regclass::oid::int);
    PERFORM setval('kvdb_kept', wanted) FROM kvdb_kept WHERE last_value < wanted;
END $$;

-- Deletes history for about 100 ms. The last `kept` revisions and the last minute stay; 0 keeps all until `compact`. The
-- server remembers the age of revisions, so no client has to live for a minute. NULL stands for `kvdb_kept`.
--
-- `passing`: the caller is not on duty, and leaves the work to a client that is.
CREATE FUNCTION kvdb_trim(kept bigint, passing bool) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ignored text := set_config('synchronous_commit', 'off', true);
    began timestamptz := clock_timestamp();
    seconds bigint := extract(epoch FROM began);
    now answer := horizon();
    goal bigint := (SELECT last_value FROM kvdb_prunable);
    reached bigint := now.created;
    before bigint;
BEGIN
    IF passing AND abs(seconds - (SELECT last_value FROM duty) / 65536000) <= 5 THEN
        RETURN;
    END IF;
    IF NOT pg_try_advisory_xact_lock(1802921058, 'pruned'::regclass::oid::int) THEN
        RETURN;
    END IF;
    WHILE reached < goal AND clock_timestamp() < began + interval '100 ms' LOOP
        before := reached;
        reached := prune(goal, 1000);
        EXIT WHEN reached <= before;
    END LOOP;
    IF abs(seconds - (SELECT last_value FROM kvdb_marked_at)) <= 60 THEN
        RETURN;
    END IF;
    kept := coalesce(kept, (SELECT last_value FROM kvdb_kept));
    before := least((SELECT last_value FROM kvdb_marked_newest), now.number - kept);
    -- Revisions that a failover has skipped do not count as history. `compact` keeps writers out, so it comes last.
    IF kept > 0 AND before > now.modified + kept / 10
        AND NOT EXISTS (SELECT FROM lost WHERE now.number - kept BETWEEN since AND upto)
    THEN
        PERFORM compact(before, true);
    END IF;
    PERFORM setval('kvdb_marked_at', extract(epoch FROM clock_timestamp())::bigint);
    PERFORM setval('kvdb_prunable', (SELECT last_value FROM kvdb_marked_oldest));
    PERFORM setval('kvdb_marked_oldest', (SELECT last_value FROM compacted)), setval('kvdb_marked_newest', now.number);
END $$;

DO $$
DECLARE
    called text;
    allowed text;
    added text := 'kvdb_level(), shrink(bigint), kvdb_keep(bigint), kvdb_trim(bigint, bool)';
BEGIN
    FOREACH called IN ARRAY ARRAY[
        'kvdb_keep(bigint)', 'kvdb_trim(bigint, bool)', 'changes(bigint, int, bytea, bytea, bigint, bigint, bool)'
    ] LOOP
        EXECUTE format(
            'ALTER FUNCTION %s SECURITY DEFINER SET search_path FROM CURRENT SET plan_cache_mode = force_generic_plan '
            'SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off '
            'SET jit = off', called
        );
    END LOOP;
    -- The roles that may delete history get the new functions.
    EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', added);
    FOR allowed IN
        SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
        FROM pg_proc, aclexplode(coalesce(proacl, acldefault('f', proowner))) WHERE oid = 'prune(bigint, bigint)'::regprocedure
    LOOP
        EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO %s', added, allowed);
    END LOOP;
END $$;
