-- Detects restarts, promotions and restores, and enforces the recovery delay.
--
-- This file owns two special rows:
--
-- * `meta.timeline` has four fields, separated by `|`: the name of this copy of the store, the start time of its server, the
--   revision at which the store was created, and the transaction that wrote the row. It is NULL in a new store, and a migration
--   or a restore can leave only the first field.
-- * The row of `log` with the empty key has the start of the last recovery delay as its revision, in negative microseconds. It has
--   the state of a deletion, so no read returns it.

-- Returns the server's start time in milliseconds, or NULL if a hardened server hides it.
CREATE OR REPLACE FUNCTION kvdb_server_start() RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    IF has_function_privilege('pg_postmaster_start_time()'::regprocedure, 'EXECUTE') THEN
        RETURN extract(epoch FROM pg_postmaster_start_time()) * 1000;
    END IF;
    RETURN NULL;
END $$;

-- Returns the one value that a query selects, or `-` if the server lacks or refuses something in it.
CREATE OR REPLACE FUNCTION kvdb_ask(query text, OUT reply text) LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE query INTO reply;
EXCEPTION
    WHEN lock_not_available OR deadlock_detected THEN RAISE;
    WHEN OTHERS THEN reply := '-';
END $$;

-- Names this copy of the store. A promotion changes the timeline, and a restore draws a new `kvdb_copy`. On Neon, a restore changes
-- only Neon's own timeline.
CREATE OR REPLACE FUNCTION kvdb_present_copy(OUT name text, OUT has_timeline bool) LANGUAGE plpgsql AS $$
DECLARE
    timeline text := kvdb_ask('SELECT left(pg_walfile_name(pg_current_wal_insert_lsn()), 8)');
BEGIN
    has_timeline := timeline <> '-';
    name := concat_ws(
        ' ', 'log'::regclass::oid, timeline, kvdb_ask('SELECT system_identifier FROM pg_control_system()'),
        kvdb_ask('SELECT oid FROM pg_database WHERE datname = current_database()'), kvdb_ask('SELECT id FROM kvdb_copy'),
        nullif(current_setting('neon.timeline_id', true), '')
    );
END $$;

-- Returns whether `CREATE DATABASE .. TEMPLATE` has made one copy from the other. Nothing else changes the database and keeps
-- `kvdb_copy`.
CREATE OR REPLACE FUNCTION kvdb_is_clone(original text, other text) RETURNS bool LANGUAGE plpgsql AS $$
BEGIN
    RETURN (
        split_part(original, ' ', 4) <> split_part(other, ' ', 4)
        AND split_part(original, ' ', 5) = nullif(split_part(other, ' ', 5), '-')
    ) IS TRUE;
END $$;

-- Decodes `meta.timeline`. `is_original` is false if a restore or a subscription has written the row. If the row has only the
-- name, the other results are NULL.
CREATE OR REPLACE FUNCTION kvdb_recorded_copy(OUT fields text[], OUT name text, OUT started bigint, OUT created text, OUT is_original bool)
LANGUAGE plpgsql AS $$
BEGIN
    fields := string_to_array(kvdb_identity(), '|');
    name := nullif(fields[1], '');
    IF cardinality(fields) = 5 THEN
        started := nullif(fields[2], '-');
        created := nullif(fields[3], '');
        is_original := fields[4] = fields[5];
    END IF;
END $$;

CREATE OR REPLACE FUNCTION kvdb_record_copy(name text, started bigint, created text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE meta SET timeline = concat(name, '|', coalesce(started::text, '-'), '|', created);
    UPDATE meta SET timeline = concat(timeline, '|', xmin);
END $$;

-- Compares this copy of the store and its server with the recorded ones, and returns the newest revision. Each session does this
-- before its first write, and again whenever the record changes.
--
-- After any change, revisions jump to the clock, above all that an earlier copy can have given. That includes each start of the
-- server, because a restored disk looks like a restart, and the store's creation, because it may replace another. The recovery
-- delay begins only on another copy: after a promotion or a restore.
--
-- `newest` is NULL if the caller doesn't keep writers out yet. The function then does so only if something has changed.
CREATE OR REPLACE FUNCTION follow_timeline(newest bigint) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    ahead bigint := greatest(newest + 1000000, (extract(epoch FROM clock_timestamp()) * 1000000)::bigint);
    started bigint := kvdb_server_start();
    present record;
    recorded record;
    is_other_copy bool;
BEGIN
    IF pg_is_in_recovery() THEN
        RETURN newest;
    END IF;
    PERFORM horizon();
    present := kvdb_present_copy();
    recorded := kvdb_recorded_copy();
    is_other_copy := (recorded.name <> present.name OR NOT recorded.is_original) IS TRUE;
    -- Without the timeline, a promotion looks like a restart. If the start time is hidden too, it still empties `deadlines`.
    IF NOT present.has_timeline AND recorded.is_original THEN
        is_other_copy := is_other_copy OR recorded.started IS DISTINCT FROM started OR NOT EXISTS (SELECT FROM kvdb_life());
    END IF;
    IF NOT is_other_copy AND recorded.is_original AND recorded.started IS NOT DISTINCT FROM started THEN
        PERFORM set_config('kvdb.timeline', kvdb_identity(), false);
        RETURN newest;
    END IF;
    IF newest IS NULL THEN
        RETURN begin_write();
    END IF;

    PERFORM kvdb_record_copy(present.name, started, CASE newest WHEN 1 THEN ahead::text ELSE recorded.created END);
    PERFORM set_config('kvdb.timeline', kvdb_identity(), false);
    INSERT INTO lost VALUES (newest + 1, ahead - 1);
    -- No range contains this key.
    INSERT INTO log VALUES (ahead, 0, 1, ahead, 0, NULL, NULL, decode(repeat('ff', 2561), 'hex'), NULL);

    -- A template without leases had no holders.
    IF is_other_copy AND (EXISTS (SELECT FROM leases) OR NOT kvdb_is_clone(recorded.name, present.name)) THEN
        PERFORM kvdb_start_delay();
        -- A restore brings back old deadlines, or none. A lock must not pass to the next waiter before its holder could renew it.
        INSERT INTO deadlines SELECT id, ttl, clock_timestamp() + ttl * interval '1 ms' FROM leases
            ON CONFLICT (lease) DO UPDATE SET deadline = excluded.deadline
            WHERE EXISTS (SELECT FROM head WHERE head.lease = excluded.lease AND position('_kvdb/lock/' IN key) > 0);
    END IF;
    -- The next session must not take the same empty `deadlines` for another promotion.
    IF NOT present.has_timeline THEN
        PERFORM restart_leases();
    END IF;
    RETURN ahead;
END $$;

CREATE OR REPLACE FUNCTION kvdb_start_delay() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    now bigint := extract(epoch FROM clock_timestamp()) * 1000000;
BEGIN
    DELETE FROM log WHERE revision < 0;
    INSERT INTO log VALUES (-now, -1, 1, 0, 0, NULL, NULL, '', NULL);
END $$;

-- Returns the milliseconds since the last recovery delay began, or 1e18 if there has been none. The result is negative if the
-- clock has gone back.
CREATE OR REPLACE FUNCTION kvdb_since_loss() RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    RETURN coalesce((
        SELECT ((extract(epoch FROM clock_timestamp()) * 1000000)::bigint + revision) / 1000 FROM log WHERE (key, revision) < ('', 0)
        ORDER BY key DESC, revision DESC LIMIT 1
    ), 1e18);
END $$;

-- Returns the milliseconds until the store grants a lock or a job with this TTL again: 0 or less if it does so now. `flags` are
-- those of the put. Above their lowest 8 bits, they have 1 + the client's delay in tenths of a second, or 0 for the default.
--
-- Any holder whose key was lost has stopped after the delay, plus a sixteenth for the drift of clocks. A client with a short
-- delay still waits for its own TTL, up to the default, because the holder may have the default delay.
CREATE OR REPLACE FUNCTION kvdb_delay_left(since_loss bigint, ttl bigint, flags int) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    DEFAULT_DELAY CONSTANT bigint := 16000;
    delay bigint := CASE flags >> 8 WHEN 0 THEN DEFAULT_DELAY ELSE ((flags >> 8) - 1) * 100 END;
BEGIN
    IF delay = 0 THEN
        RETURN 0;
    END IF;
    RETURN greatest(delay, least(ttl, DEFAULT_DELAY)) * 17 / 16 - greatest(since_loss, 0);
END $$;
