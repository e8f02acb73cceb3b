-- Level 3 of a kvdb store. Run it as the owner, with the search path set to the schema of the store.
--
-- It only replaces functions, which keep their owner and their grants. Clients of levels 1 and 2 stay connected and keep working,
-- so `hello` still returns version 1.

CREATE OR REPLACE FUNCTION kvdb_level() RETURNS int LANGUAGE sql AS 'SELECT 3';

-- As in level 2, but the time limit is set only on Linux. Other systems lack it, and log a line for each attempt to set it.
CREATE OR REPLACE FUNCTION begin_write(alone bool DEFAULT false) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    is_linux bool := true;
    ignored text;
    last bigint;
BEGIN
    -- A hardened server may refuse the function.
    IF has_function_privilege('version()'::regprocedure, 'EXECUTE') THEN
        is_linux := version() LIKE '%linux%';
    END IF;
    IF is_linux THEN
        ignored := set_config('tcp_user_timeout', '5s', true);
    END IF;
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

-- As in level 2, with the timeline of Neon: a restore there changes none of the other parts. On other servers the result is that
-- of level 2, so their revisions go on without a jump.
CREATE OR REPLACE FUNCTION kvdb_identity() RETURNS text LANGUAGE plpgsql AS $$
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
    RETURN concat_ws(' ', parts, nullif(current_setting('neon.timeline_id', true), ''));
END $$;

-- On Neon, the revisions of a used store jump once, because level 2 may have missed a restore. Those of a new store do not.
UPDATE meta SET timeline = kvdb_identity()
    WHERE starts_with(kvdb_identity(), timeline || ' ') AND NOT EXISTS (SELECT FROM log);

-- As in level 1, but a deadline that is more than a TTL away is brought forward: the server's clock has gone back. The lease gets
-- a whole TTL from now, so it never ends earlier than its holder expects.
CREATE OR REPLACE FUNCTION expire_leases(most bigint) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    ended int := 0;
    ending bigint;
    ignored bigint;
BEGIN
    IF restart_leases() OR NOT EXISTS (
        SELECT FROM deadlines
        WHERE lease <> 0 AND (deadline <= clock_timestamp() OR deadline > clock_timestamp() + ttl * interval '1 ms')
    ) THEN
        RETURN 0;
    END IF;
    -- This lock comes before those of the rows, as in `revoke_lease`.
    ignored := begin_write();
    UPDATE deadlines SET deadline = clock_timestamp() + ttl * interval '1 ms'
        WHERE lease <> 0 AND deadline > clock_timestamp() + ttl * interval '1 ms';
    -- A lease that is kept alive at the same time is left out: the row is checked again after its update.
    FOR ending IN SELECT lease FROM deadlines WHERE deadline <= clock_timestamp() LIMIT most FOR UPDATE LOOP
        PERFORM end_lease(ending, 2);
        ended := ended + 1;
    END LOOP;
    RETURN ended;
END $$;

-- As in level 1, but the time left is at most the TTL, also before `expire_leases` has corrected the deadline.
CREATE OR REPLACE FUNCTION lease_info(wanted bigint) RETURNS SETOF answer LANGUAGE plpgsql AS $$
DECLARE
    name bytea;
    l record;
BEGIN
    SELECT leases.ttl, deadline INTO l FROM leases LEFT JOIN deadlines ON deadlines.lease = leases.id
        WHERE leases.id = wanted AND (deadline > clock_timestamp()) IS NOT FALSE;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    RETURN NEXT (
        0, 0, least((extract(epoch FROM l.deadline - clock_timestamp()) * 1000)::bigint, l.ttl), NULL, NULL, NULL, NULL,
        NULL, NULL, l.ttl
    )::answer;
    FOR name IN SELECT key FROM head WHERE lease = wanted LOOP
        RETURN NEXT (1, 2, NULL, name, NULL, NULL, NULL, NULL, NULL, NULL)::answer;
    END LOOP;
END $$;

-- A replaced function loses these settings.
DO $$
DECLARE
    called text;
BEGIN
    FOREACH called IN ARRAY ARRAY['expire_leases(bigint)', 'lease_info(bigint)'] LOOP
        EXECUTE format(
            'ALTER FUNCTION %s SECURITY DEFINER SET search_path FROM CURRENT SET plan_cache_mode = force_generic_plan '
            'SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off '
            'SET jit = off', called
        );
    END LOOP;
END $$;
