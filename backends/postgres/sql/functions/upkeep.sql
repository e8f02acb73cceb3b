-- Chooses the client that cleans up, and deletes old history.

-- Decides whether a client cleans up for all. It does so for as long as it asks more than once a second.
CREATE OR REPLACE FUNCTION on_duty(client bigint) RETURNS bool
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    ignored text := kvdb_identity();
    now bigint := extract(epoch FROM clock_timestamp()) * 1000;
    last bigint := (SELECT last_value FROM duty);
    silence bigint := abs(now - last / 65536); -- the clock can jump
BEGIN
    IF silence <= 1000 AND last % 65536 <> client THEN
        RETURN false;
    END IF;
    IF silence >= 500 OR last % 65536 <> client THEN
        PERFORM setval('duty', now * 65536 + client);
    END IF;
    RETURN true;
END $$;

-- Refuses reads below `before` from now on. Returns the revision of the store; nothing happens if `before` is above it.
--
-- `gently`: not if all that is left would be from after a failover. Then the last so many revisions are lost ones, and the
-- history from before it stays until there are as many new ones.
CREATE OR REPLACE FUNCTION compact(before bigint, gently bool DEFAULT false) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    last bigint := begin_write();
BEGIN
    IF before <= last AND before > (SELECT last_value FROM compacted)
        AND NOT (gently AND EXISTS (SELECT FROM lost WHERE before BETWEEN since AND upto))
    THEN
        PERFORM setval('compacted', before), set_config('synchronous_commit', 'on', true);
    END IF;
    RETURN last;
END $$;

-- Deletes rows that only reads below `goal` need, for at most `most` revisions. Returns how far it came.
CREATE OR REPLACE FUNCTION prune(goal bigint, most bigint) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    ignored text := set_config('synchronous_commit', 'off', true);
    now answer := horizon();
    start bigint := now.created;
BEGIN
    goal := least(
        goal, (SELECT min(revision) FROM log WHERE revision > start) + most, now.modified, (SELECT max(revision) - 1 FROM log),
        now.number - 1
    );
    IF goal <= start THEN
        RETURN start;
    END IF;
    DELETE FROM log USING (
        SELECT key, max(revision) AS revision FROM log WHERE revision > start AND revision <= goal GROUP BY key
    ) AS newest
        WHERE log.key = newest.key AND log.revision <= newest.revision AND (log.revision < newest.revision OR log.state <> 0);
    DELETE FROM flushed WHERE revision < goal;
    -- Another client may be further: two can be on duty for a moment.
    PERFORM setval('pruned', greatest(goal, (SELECT last_value FROM pruned)));
    RETURN goal;
END $$;

-- Records how many revisions a client wants to keep, so that clients with the default keep as many. 0 keeps all.
CREATE OR REPLACE FUNCTION kvdb_keep(kept bigint) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    ignored text := set_config('synchronous_commit', 'off', true);
    wanted bigint := coalesce(nullif(kept, 0), 1e18);
BEGIN
    ignored := kvdb_identity();
    PERFORM pg_advisory_xact_lock(1802921058, 'kvdb_kept'::regclass::oid::int);
    PERFORM setval('kvdb_kept', wanted) FROM kvdb_kept WHERE last_value < wanted;
END $$;

-- Deletes history for about 100 ms. The last `kept` revisions and the last minute stay; 0 keeps all until `compact`, and NULL
-- stands for `kvdb_kept`. Revisions that a jump has skipped don't count. The server remembers the age of revisions, so no client
-- has to live for a minute.
--
-- `passing`: the caller is not on duty, and leaves the work to a client that is.
CREATE OR REPLACE FUNCTION kvdb_trim(kept bigint, passing bool) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    ignored text := set_config('synchronous_commit', 'off', true);
    began timestamptz := clock_timestamp();
    seconds bigint := extract(epoch FROM began);
    now answer := horizon();
    goal bigint := (SELECT last_value FROM kvdb_prunable);
    reached bigint := now.created;
    before bigint;
    skipped lost;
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
    before := now.number - kept;
    FOR skipped IN SELECT * FROM lost WHERE since <= now.number ORDER BY since DESC LOOP
        EXIT WHEN skipped.upto < before;
        before := before - (skipped.upto - skipped.since + 1);
    END LOOP;
    before := least((SELECT last_value FROM kvdb_marked_newest), before);
    -- `compact` keeps writers out, so it comes after the slow part.
    IF kept > 0 AND before > now.modified + kept / 10 THEN
        PERFORM compact(before, true);
    END IF;
    PERFORM setval('kvdb_marked_at', extract(epoch FROM clock_timestamp())::bigint);
    PERFORM setval('kvdb_prunable', (SELECT last_value FROM kvdb_marked_oldest));
    PERFORM setval('kvdb_marked_oldest', (SELECT last_value FROM compacted)), setval('kvdb_marked_newest', now.number);
END $$;

-- Removes dead rows that vacuum cannot remove: while a transaction is open anywhere in the server, the rows that are deleted
-- meanwhile stay, and reads get slower with each of them. This copies the living rows and truncates the table, which takes
-- about a second for 100,000 rows. Larger tables are left alone. Returns how many tables it has treated.
--
-- That is one at most: a reader that waits for the first table has locked another one, and would make this fail. The function
-- keeps readers out while it waits for those that are reading, so it gives up soon.
--
-- A truncated table is empty for older snapshots. pg_dump takes its snapshot before it locks the tables, and would save an
-- empty store. So nothing happens while it runs.
CREATE OR REPLACE FUNCTION kvdb_rewrite(least_dead bigint) RETURNS int
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET lock_timeout = '100ms' AS $$
DECLARE
    name regclass;
    live bigint;
    dead bigint;
BEGIN
    IF EXISTS (SELECT FROM pg_stat_activity WHERE application_name LIKE 'pg_dump%') THEN
        RETURN 0;
    END IF;
    FOREACH name IN ARRAY ARRAY['log', 'head', 'flushed', 'leases', 'deadlines']::regclass[] LOOP
        live := pg_stat_get_live_tuples(name);
        dead := pg_stat_get_dead_tuples(name);
        -- Nobody can read or write meanwhile, so the living rows may have about 128 MiB.
        CONTINUE WHEN dead < greatest(least_dead, 4 * live) OR live > 200000
            OR pg_table_size(name)::float * live / greatest(live + dead, 1) > 134217728;
        PERFORM begin_write();
        EXECUTE format('LOCK TABLE %s IN ACCESS EXCLUSIVE MODE', name);
        EXECUTE format('CREATE TEMP TABLE kvdb_living ON COMMIT DROP AS SELECT * FROM %s', name);
        EXECUTE format('TRUNCATE %s', name);
        EXECUTE format('INSERT INTO %s SELECT * FROM pg_temp.kvdb_living', name);
        DROP TABLE pg_temp.kvdb_living;
        PERFORM pg_stat_clear_snapshot();
        IF EXISTS (SELECT FROM pg_stat_activity WHERE application_name LIKE 'pg_dump%') THEN
            RAISE EXCEPTION 'a backup has begun' USING ERRCODE = '55006';
        END IF;
        RETURN 1;
    END LOOP;
    RETURN 0;
END $$;
