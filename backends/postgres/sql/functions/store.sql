-- Checks that the store is complete, and describes it to clients.
--
-- A restore creates the functions and tables first, then loads the rows, and creates the indexes last. While rows or indexes are
-- missing, every call fails with SQLSTATE 57P03, which clients report as `Unavailable` and retry.
--
-- A restore in one transaction locks `log`, later `meta`, and keeps both locks. To avoid a deadlock with it, each call locks
-- `log` before any other table. A call that doesn't need `log` begins with `meta`, so that keep-alives continue while `log` is
-- being rewritten.

-- Clients take the first number of this body from the catalog, which needs no permission.
CREATE OR REPLACE FUNCTION kvdb_level() RETURNS int LANGUAGE sql AS 'SELECT 6';

-- Fails unless the store has its rows and unique indexes. A restore loads `meta` after the other tables, so its row stands for
-- theirs. Returns a text that changes whenever that row is written or restored; `kvdb_recorded_copy` decodes it.
CREATE OR REPLACE FUNCTION kvdb_identity() RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    recorded text;
    tables text[];
    shapes text[];
    missing text;
    repair text;
BEGIN
    SELECT concat(timeline, '|', xmin) INTO recorded FROM meta;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'the store is incomplete: the table %.meta is empty. Wait if a restore is running, or else restore it again',
            current_schema() USING ERRCODE = '57P03';
    END IF;
    -- This costs a call almost nothing: the server resolves the names once, and again only after one of the indexes has changed.
    BEGIN
        IF num_nulls(
            'log_pkey'::regclass, 'log_key'::regclass, 'head_pkey'::regclass, 'flushed_pkey'::regclass, 'leases_pkey'::regclass,
            'deadlines_pkey'::regclass, 'meta_pkey'::regclass, 'lost_pkey'::regclass
        ) = 0 THEN
            RETURN recorded;
        END IF;
    EXCEPTION WHEN undefined_table THEN
        -- The next queries find out what is missing.
    END;
    tables := '{log,head,flushed,leases,deadlines,meta,lost}';
    SELECT string_agg(name, ', ') INTO missing FROM unnest(tables) AS name WHERE to_regclass(name) IS NULL;
    IF missing IS NOT NULL THEN
        RAISE EXCEPTION 'the store is incomplete: it lacks the table %. Wait if a restore is running, or else restore it again',
            missing USING ERRCODE = '57P03';
    END IF;
    -- An index may have another name now, so it also counts if it has the right shape: its table and the numbers of its columns.
    -- A hardened server may hide the catalog.
    IF has_table_privilege('pg_catalog.pg_index', 'SELECT') THEN
        shapes := ARRAY(
            SELECT concat(name, ' ', indkey) FROM unnest(tables) AS name JOIN pg_index ON indrelid = to_regclass(name)
            WHERE indisunique AND indisvalid AND indimmediate AND indpred IS NULL
        );
    END IF;
    -- A client that has written during a restore can have left duplicates in `flushed` and `deadlines`.
    SELECT string_agg(name, ', '), string_agg(format(statement, current_schema()), '; ') INTO missing, repair FROM (VALUES
        ('log_pkey', 'log 1 2', 'ALTER TABLE %I.log ADD PRIMARY KEY (revision, sub)'),
        ('log_key', 'log 8 1', 'CREATE UNIQUE INDEX log_key ON %I.log (key, revision)'),
        ('head_pkey', 'head 1', 'ALTER TABLE %I.head ADD PRIMARY KEY (key)'),
        (
            'flushed_pkey', 'flushed 1',
            'DELETE FROM %1$I.flushed WHERE ctid <> (SELECT ctid FROM %1$I.flushed ORDER BY revision DESC LIMIT 1); '
            'ALTER TABLE %1$I.flushed ADD PRIMARY KEY (revision)'
        ),
        ('leases_pkey', 'leases 1', 'ALTER TABLE %I.leases ADD PRIMARY KEY (id)'),
        ('deadlines_pkey', 'deadlines 1', 'DELETE FROM %1$I.deadlines; ALTER TABLE %1$I.deadlines ADD PRIMARY KEY (lease)'),
        ('meta_pkey', 'meta 1', 'ALTER TABLE %I.meta ADD PRIMARY KEY (one)'),
        ('lost_pkey', 'lost 1', 'ALTER TABLE %I.lost ADD PRIMARY KEY (since)')
    ) AS indexes (name, shape, statement) WHERE to_regclass(name) IS NULL AND (shape = ANY (shapes)) IS NOT TRUE;
    IF missing IS NULL THEN
        RETURN recorded;
    END IF;
    RAISE EXCEPTION 'the store is incomplete: it lacks the index %. Wait if a restore is running, or else repair it with `%`',
        missing, repair USING ERRCODE = '57P03';
END $$;

-- Returns what a client needs to know when it connects. `store` is a JSON object whose text changes whenever the store may have
-- lost writes, so each keep-alive fetches it, too.
CREATE OR REPLACE FUNCTION hello(OUT version int, OUT replica bool, OUT isolation text, OUT store text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    recorded record := kvdb_recorded_copy();
    started bigint := kvdb_server_start();
BEGIN
    SELECT meta.version, pg_is_in_recovery(), current_setting('default_transaction_isolation'), json_build_object(
        'store', meta.store, 'recorded', recorded.fields, 'started', started, 'created', recorded.created,
        'is_written_here', recorded.is_original AND recorded.started IS NOT DISTINCT FROM started
    ) INTO version, replica, isolation, store FROM meta;
END $$;
