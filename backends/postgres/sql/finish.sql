-- Completes a migration, after the functions have been installed. The setting `kvdb.earlier_functions` maps the number of each
-- function that existed before to the transaction that had written it. The schema may also have an app's functions, which must
-- stay as they are.

DO $$
DECLARE
    earlier jsonb := current_setting('kvdb.earlier_functions');
    installed regprocedure[] := ARRAY(
        SELECT oid FROM pg_proc
        WHERE pronamespace = current_schema()::regnamespace AND xmin::text IS DISTINCT FROM earlier ->> oid::text
    );
    added text := (SELECT string_agg(name::text, ', ') FROM unnest(installed) AS name WHERE NOT earlier ? name::oid::text);
    called regprocedure;
    allowed text;
BEGIN
    -- What clients call always uses the indexes: the first plan of a session is made when the tables are empty, and stays.
    FOR called IN SELECT oid FROM pg_proc WHERE oid = ANY (installed) AND prosecdef LOOP
        EXECUTE format(
            'ALTER FUNCTION %s SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off '
            'SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off', called
        );
    END LOOP;

    -- A replaced function keeps its grants. A new one is for the roles that may delete history.
    IF added IS NOT NULL THEN
        EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', added);
        FOR allowed IN
            SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
            FROM pg_proc, aclexplode(coalesce(proacl, acldefault('f', proowner))) WHERE oid = 'prune(bigint, bigint)'::regprocedure
        LOOP
            EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO %s', added, allowed);
        END LOOP;
    END IF;

    -- If the store would fail the checks, this undoes the migration. It then keeps working at its level.
    PERFORM horizon();
    -- A new store records its server now, and any other when a client next connects or writes.
    IF NOT EXISTS (SELECT FROM log) THEN
        PERFORM begin_write();
        PERFORM restart_leases();
        PERFORM publish();
    END IF;
    -- These calls were planned without the settings above, and the session would keep using their plans.
    DISCARD PLANS;
END $$;
