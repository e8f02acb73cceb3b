-- Grants, renews and ends leases. Grants and keep-alives call `horizon` only for its error, because it locks `log`.

-- Returns the TTL of a lease that has not expired.
CREATE OR REPLACE FUNCTION live_ttl(wanted bigint) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    RETURN coalesce(
        (
            SELECT leases.ttl FROM leases LEFT JOIN deadlines ON deadlines.lease = leases.id
            WHERE leases.id = wanted AND (deadlines.deadline > clock_timestamp()) IS NOT FALSE
        ),
        (SELECT ttl FROM leases WHERE id = wanted AND kvdb_earlier_deadline(wanted) >= clock_timestamp())
    );
END $$;

-- Grants a lease. The id is a random number of the client. Ids are not counted here: after a crash, a counter could give a new
-- lease the id of one whose grant was lost.
CREATE OR REPLACE FUNCTION grant_lease(new_id bigint, wanted bigint) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    ignored text := set_config('synchronous_commit', 'off', true);
BEGIN
    ignored := kvdb_identity();
    IF (SELECT revision FROM flushed ORDER BY revision DESC LIMIT 1) IS NULL THEN
        PERFORM horizon();
    END IF;
    INSERT INTO leases VALUES (new_id, wanted);
    INSERT INTO deadlines VALUES (new_id, wanted, clock_timestamp() + wanted * interval '1 ms');
END $$;

-- Renews a lease. Returns its TTL, or NULL if it does not exist.
CREATE OR REPLACE FUNCTION keep_lease(kept bigint) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    ignored text := set_config('synchronous_commit', 'off', true);
    kept_ttl bigint;
BEGIN
    ignored := kvdb_identity();
    LOOP
        -- Only `kvdb_correct_deadlines` shortens a deadline, because it keeps the original.
        UPDATE deadlines SET deadline = greatest(deadline, clock_timestamp() + ttl * interval '1 ms')
            WHERE lease = kept AND lease > 0 AND (deadline > clock_timestamp() OR live_ttl(kept) IS NOT NULL)
            RETURNING ttl INTO kept_ttl;
        EXIT WHEN FOUND;
        -- This check comes late, so that a live lease is kept while `flushed` is locked for maintenance.
        IF (SELECT revision FROM flushed ORDER BY revision DESC LIMIT 1) IS NULL THEN
            PERFORM horizon();
        END IF;
        EXIT WHEN NOT restart_leases();
    END LOOP;
    RETURN kept_ttl;
END $$;

-- Describes a lease. Row 0 has the TTL, and as its number what is left of it. The other rows have the keys.
CREATE OR REPLACE FUNCTION lease_info(wanted bigint) RETURNS SETOF answer
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    name bytea;
    l record;
BEGIN
    PERFORM horizon();
    SELECT live_ttl(wanted) AS ttl,
        greatest((SELECT deadline FROM deadlines WHERE lease = wanted), kvdb_earlier_deadline(wanted)) AS deadline INTO l;
    IF l.ttl IS NULL THEN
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

-- Deletes a lease and its keys, in a revision of its own. `how` is the state of their rows.
CREATE OR REPLACE FUNCTION end_lease(ending bigint, how int) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    next bigint := begin_write() + 1;
BEGIN
    DELETE FROM leases WHERE id = ending;
    PERFORM kvdb_delete_deadlines(ending);
    WITH gone AS (DELETE FROM head WHERE lease = ending RETURNING key)
    INSERT INTO log
        SELECT next, row_number() OVER (ORDER BY gone.key) - 1, how, l.created, l.version, NULL, NULL, gone.key
        FROM gone CROSS JOIN LATERAL (
            SELECT created, version FROM log WHERE (key, revision) <= (gone.key, next)
            ORDER BY key DESC, revision DESC LIMIT 1
        ) AS l;
END $$;

-- Revokes a lease. Returns whether it existed.
CREATE OR REPLACE FUNCTION revoke_lease(ending bigint) RETURNS bool
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    last bigint := begin_write();
BEGIN
    IF live_ttl(ending) IS NULL THEN
        RETURN false;
    END IF;
    PERFORM end_lease(ending, 1);
    RETURN true;
END $$;

-- Ends at most `most` leases that have expired. Returns how many.
--
-- Every client calls this when it connects, and one of them several times a second. So it also commits the start of the recovery
-- delay, which a refused claim would roll back.
CREATE OR REPLACE FUNCTION expire_leases(most bigint) RETURNS int
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    ended int := 0;
    ending bigint;
    ignored bigint;
    has_stepped_back bool;
BEGIN
    PERFORM horizon();
    -- A read-only session grants no lock, and must still be able to connect.
    IF current_setting('kvdb.timeline', true) IS DISTINCT FROM kvdb_identity() AND current_setting('transaction_read_only') = 'off' THEN
        ignored := follow_timeline(NULL);
    END IF;
    has_stepped_back := kvdb_since_loss() < 0;
    IF restart_leases() OR NOT has_stepped_back AND NOT kvdb_has_due_deadline() THEN
        RETURN 0;
    END IF;
    -- This lock comes before those of the rows, as in `revoke_lease`.
    ignored := begin_write();
    -- The recovery delay starts again, because it would otherwise last until the clock has caught up.
    IF has_stepped_back THEN
        PERFORM kvdb_start_delay();
    END IF;
    PERFORM kvdb_correct_deadlines();
    -- A lease that is kept alive at the same time is left out: the row is checked again after its update.
    FOR ending IN
        SELECT lease FROM deadlines WHERE lease > 0 AND deadline <= clock_timestamp() LIMIT most FOR UPDATE
    LOOP
        -- The clock may have returned since the statements above.
        CONTINUE WHEN live_ttl(ending) IS NOT NULL;
        PERFORM end_lease(ending, 2);
        ended := ended + 1;
    END LOOP;
    RETURN ended;
END $$;
