-- Keeps the deadlines of leases right after a crash, and after the server's clock has gone back.
--
-- This file owns the special rows of `deadlines`:
--
-- * The row of lease 0 is missing once PostgreSQL has emptied the table. Its TTL is a random number.
-- * The row of lease -N has the deadline that lease N had before the clock went back. It counts again once the clock has
--   returned, which is one TTL before that deadline.

-- Returns a number that changes if a crash or a failover may have undone writes that were not published. There is no row until
-- `restart_leases` has run after such an event.
--
-- The planner inlines a stable SQL function that returns a set. As a real call, it would slow each put by a twentieth.
CREATE OR REPLACE FUNCTION kvdb_life() RETURNS SETOF bigint LANGUAGE sql STABLE AS $$
    SELECT ttl FROM deadlines WHERE lease = 0
$$;

-- Starts all leases again if their deadlines were lost. Returns whether they were.
CREATE OR REPLACE FUNCTION restart_leases() RETURNS bool LANGUAGE plpgsql AS $$
BEGIN
    IF EXISTS (SELECT FROM kvdb_life()) THEN
        RETURN false;
    END IF;
    PERFORM begin_write();
    INSERT INTO deadlines SELECT id, ttl, clock_timestamp() + ttl * interval '1 ms' FROM leases ON CONFLICT DO NOTHING;
    INSERT INTO deadlines VALUES (0, (random() * 1e15)::bigint, 'infinity') ON CONFLICT DO NOTHING;
    RETURN true;
END $$;

-- Returns the deadline that a lease had before the clock went back, if the clock has returned since.
CREATE OR REPLACE FUNCTION kvdb_earlier_deadline(wanted bigint) RETURNS timestamptz LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT deadline FROM deadlines WHERE wanted > 0 AND lease = -wanted AND deadline <= clock_timestamp() + ttl * interval '1 ms');
END $$;

CREATE OR REPLACE FUNCTION kvdb_delete_deadlines(ending bigint) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM deadlines WHERE lease IN (ending, -ending);
END $$;

-- Returns whether a lease has expired, or `kvdb_correct_deadlines` has work to do.
CREATE OR REPLACE FUNCTION kvdb_has_due_deadline() RETURNS bool LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM deadlines WHERE CASE
            WHEN lease > 0 THEN deadline <= clock_timestamp() OR deadline > clock_timestamp() + ttl * interval '1 ms'
            WHEN lease < 0 THEN deadline <= clock_timestamp() + ttl * interval '1 ms'
        END
    );
END $$;

-- Restores the earlier deadlines to which the clock has returned. Then brings forward each deadline that is more than a TTL away,
-- and keeps the original. That lease gets a whole TTL from now, so it never ends earlier than its holder expects.
CREATE OR REPLACE FUNCTION kvdb_correct_deadlines() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    WITH returned AS (
        DELETE FROM deadlines WHERE lease < 0 AND deadline <= clock_timestamp() + ttl * interval '1 ms' RETURNING *
    )
    UPDATE deadlines SET deadline = returned.deadline FROM returned
        WHERE deadlines.lease = -returned.lease AND deadlines.deadline < returned.deadline;
    WITH ahead AS (
        SELECT * FROM deadlines WHERE lease > 0 AND deadline > clock_timestamp() + ttl * interval '1 ms' FOR UPDATE
    ), shortened AS (
        UPDATE deadlines SET deadline = clock_timestamp() + deadlines.ttl * interval '1 ms' FROM ahead
        WHERE deadlines.lease = ahead.lease
    )
    INSERT INTO deadlines SELECT -lease, ttl, deadline FROM ahead
        ON CONFLICT (lease) DO UPDATE SET deadline = greatest(deadlines.deadline, excluded.deadline);
END $$;
