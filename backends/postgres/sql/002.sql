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

-- As in level 1, but both sources of names are sorted. The planner then merges them and stops at the end of the page; otherwise it
-- reads the whole range for each page.
CREATE OR REPLACE FUNCTION list(
    first bytea, until bytea, upto bigint, begun bool, most bigint, bytes bigint, in_reverse bool, flags int
) RETURNS SETOF answer LANGUAGE plpgsql AS $$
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
                SELECT key, state FROM log WHERE (log.key, log.revision) <= (names.key, upto)
                ORDER BY log.key DESC, log.revision DESC LIMIT 1
            ) AS was WHERE was.key = names.key AND was.state = 0
        ) ELSE (SELECT count(*) FROM head WHERE key >= first AND key < until) END;
    END IF;
    IF most > 0 THEN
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
                    SELECT * FROM log WHERE (log.key, log.revision) <= (names.key, upto)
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
                    SELECT * FROM log WHERE (log.key, log.revision) <= (names.key, upto)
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

-- As in level 1, but a list follows the index and stops at its limit.
CREATE OR REPLACE FUNCTION write(
    alone bool,
    parent int[], side bool[],
    if_txn int[], if_key bytea[], if_end bytea[], if_how int[], if_what int[], if_number bigint[], if_value bytea[],
    op_txn int[], op_side bool[], op_kind int[], op_key bytea[], op_end bytea[], op_value bytea[], op_number bigint[],
    op_flags int[]
) RETURNS SETOF answer LANGUAGE plpgsql AS $$
DECLARE
    last bigint := begin_write(alone);
    next bigint := last + 1;
    written int := 0;
    holds bool[] := array_fill(true, ARRAY[cardinality(parent)]);
    runs bool[] := holds;
    c record;
    o record;
    name bytea;
    was log;
    new_row log;
    present bool;
    compared int;
    number bigint;
BEGIN
    IF cardinality(if_txn) > 0 THEN
        FOR c IN
            SELECT * FROM unnest(if_txn, if_key, if_end, if_how, if_what, if_number, if_value)
                AS c (txn, key, until, how, what, number, value)
        LOOP
            FOR was IN
                SELECT l.* FROM head CROSS JOIN LATERAL (
                    SELECT * FROM log WHERE (log.key, log.revision) <= (head.key, last)
                    ORDER BY log.key DESC, log.revision DESC LIMIT 1
                ) AS l WHERE head.key >= c.key AND head.key < c.until
            LOOP
                IF c.what = 0 THEN
                    compared := CASE WHEN was.value < c.value THEN 1 WHEN was.value = c.value THEN 2 ELSE 4 END;
                ELSE
                    number := CASE c.what
                        WHEN 1 THEN was.created WHEN 2 THEN was.revision WHEN 3 THEN was.version ELSE coalesce(was.lease, 0)
                    END;
                    compared := CASE WHEN number < c.number THEN 1 WHEN number = c.number THEN 2 ELSE 4 END;
                END IF;
                holds[c.txn] := holds[c.txn] AND c.how & compared <> 0;
                EXIT WHEN NOT holds[c.txn];
            END LOOP;
            IF NOT FOUND THEN
                holds[c.txn] := holds[c.txn] AND c.what <> 0
                    AND c.how & CASE WHEN 0 < c.number THEN 1 WHEN 0 = c.number THEN 2 ELSE 4 END <> 0;
            END IF;
        END LOOP;
    END IF;
    FOR n IN 2 .. cardinality(parent) LOOP
        runs[n] := runs[parent[n]] AND holds[parent[n]] = side[n];
        RETURN NEXT (-n, 0, holds[n]::int, NULL, NULL, NULL, NULL, NULL, NULL, NULL)::answer;
    END LOOP;

    FOR o IN
        SELECT * FROM unnest(op_txn, op_side, op_kind, op_key, op_end, op_value, op_number, op_flags)
            WITH ORDINALITY AS o (txn, side, kind, key, until, value, number, flags, op)
    LOOP
        CONTINUE WHEN NOT runs[o.txn] OR holds[o.txn] <> o.side;
        IF o.kind <= 1 THEN
            SELECT * INTO was FROM log WHERE (key, revision) <= (o.key, next) ORDER BY key DESC, revision DESC LIMIT 1;
            present := coalesce(was.key = o.key AND was.state = 0, false);
            IF o.kind = 1 THEN
                IF present THEN
                    DELETE FROM head WHERE key = o.key;
                    INSERT INTO log VALUES (next, written, 1, was.created, was.version, NULL, NULL, o.key, NULL);
                    written := written + 1;
                END IF;
                RETURN NEXT (o.op, 0, present::int, NULL, NULL, NULL, NULL, NULL, NULL, NULL)::answer;
            ELSE
                IF NOT present AND (o.value IS NULL OR o.flags & 2 <> 0) THEN
                    RAISE EXCEPTION 'a put that keeps the value or the lease needs a key that exists' USING ERRCODE = 'KV001';
                END IF;
                new_row := (next, written, 0, next, 1, o.number, NULL, o.key, coalesce(o.value, was.value));
                IF present THEN
                    new_row.created := was.created;
                    new_row.version := was.version + 1;
                END IF;
                IF o.flags & 2 <> 0 THEN
                    new_row.lease := was.lease;
                END IF;
                IF new_row.lease IS NOT NULL THEN
                    new_row.ttl := live_ttl(new_row.lease);
                    IF new_row.ttl IS NULL THEN
                        RAISE EXCEPTION 'the lease has expired or was revoked' USING ERRCODE = 'KV002';
                    END IF;
                END IF;
                INSERT INTO log VALUES (new_row.*);
                written := written + 1;
                IF NOT present THEN
                    INSERT INTO head VALUES (o.key, new_row.lease);
                ELSIF new_row.lease IS DISTINCT FROM was.lease THEN
                    UPDATE head SET lease = new_row.lease WHERE key = o.key;
                END IF;
                RETURN NEXT (
                    o.op, 0, NULL, NULL, CASE WHEN o.value IS NULL THEN new_row.value END, next, new_row.created,
                    new_row.version, new_row.lease, new_row.ttl
                )::answer;
            END IF;
            IF present AND o.flags & 1 <> 0 THEN
                RETURN NEXT (
                    o.op, 1, NULL, NULL, was.value, was.revision, was.created, was.version, was.lease, was.ttl
                )::answer;
            END IF;
        ELSIF o.kind = 2 THEN
            WITH gone AS (DELETE FROM head WHERE key >= o.key AND key < o.until RETURNING key)
            INSERT INTO log
                SELECT next, written - 1 + row_number() OVER (ORDER BY gone.key), 1, l.created, l.version, NULL, NULL, gone.key
                FROM gone CROSS JOIN LATERAL (
                    SELECT created, version FROM log WHERE (key, revision) <= (gone.key, last)
                    ORDER BY key DESC, revision DESC LIMIT 1
                ) AS l;
            GET DIAGNOSTICS number = ROW_COUNT;
            written := written + number;
            RETURN NEXT (o.op, 0, number, NULL, NULL, NULL, NULL, NULL, NULL, NULL)::answer;
        ELSE
            number := CASE WHEN o.flags & 8 <> 0
                THEN (SELECT count(*) FROM head WHERE key >= o.key AND key < o.until)
            END;
            RETURN NEXT (o.op, 0, number, NULL, NULL, NULL, NULL, NULL, NULL, NULL)::answer;
            FOR name IN
                (SELECT key FROM head WHERE o.kind = 3 AND key >= o.key AND key < o.until ORDER BY key LIMIT o.number)
                UNION ALL
                (SELECT key FROM head WHERE o.kind = 4 AND key >= o.key AND key < o.until ORDER BY key DESC LIMIT o.number)
            LOOP
                SELECT * INTO was FROM log WHERE (key, revision) <= (name, next) ORDER BY key DESC, revision DESC LIMIT 1;
                RETURN NEXT (
                    o.op, 2, NULL, name, CASE WHEN o.flags & 4 = 0 THEN was.value END, was.revision, was.created,
                    was.version, was.lease, was.ttl
                )::answer;
            END LOOP;
        END IF;
    END LOOP;
    RETURN NEXT (
        0, holds[1]::int, CASE WHEN written > 0 THEN next ELSE last END, NULL, NULL, NULL, is_unwatched(),
        CASE WHEN written > 0 THEN publish_now(next) END, NULL,
        CASE WHEN written > 0 THEN (SELECT ttl FROM deadlines WHERE lease = 0) END
    )::answer;
END $$;

DO $$
DECLARE
    called text;
    allowed text;
    added text := 'kvdb_level(), shrink(bigint), kvdb_keep(bigint), kvdb_trim(bigint, bool)';
BEGIN
    FOREACH called IN ARRAY ARRAY[
        'kvdb_keep(bigint)', 'kvdb_trim(bigint, bool)', 'changes(bigint, int, bytea, bytea, bigint, bigint, bool)',
        'list(bytea, bytea, bigint, bool, bigint, bigint, bool, int)',
        'write(bool, int[], bool[], int[], bytea[], bytea[], int[], int[], bigint[], bytea[], int[], bool[], int[], bytea[], '
        'bytea[], bytea[], bigint[], int[])'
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
