-- Adds the state for detecting restores and for deleting old history.

-- Vacuum cuts empty pages off a table under an exclusive lock, which a replica must replay.
ALTER TABLE log SET (vacuum_truncate = false, toast.vacuum_truncate = false);
ALTER TABLE head SET (vacuum_truncate = false, toast.vacuum_truncate = false);
ALTER TABLE flushed SET (vacuum_truncate = false);
ALTER TABLE leases SET (vacuum_truncate = false);
ALTER TABLE deadlines SET (vacuum_truncate = false);

-- A dump has no rows of a materialized view, so each restore draws a new id. That also works between servers that were made
-- from one disk image, where all other numbers can be equal.
CREATE MATERIALIZED VIEW kvdb_copy AS SELECT gen_random_uuid() AS id;

-- Rewrites the store's name in the form of `kvdb_present_copy`, so that only a store that has moved starts the recovery delay.
DO $$
BEGIN
    UPDATE meta SET timeline = concat_ws(
        ' ', split_part(timeline, ' ', 2), split_part(timeline, ' ', 1), (pg_control_system()).system_identifier,
        (SELECT oid FROM pg_database WHERE datname = current_database()), (SELECT id FROM kvdb_copy)
    ) WHERE timeline IS NOT NULL;
EXCEPTION WHEN OTHERS THEN
    -- The server refuses a part of the name, so the store counts as moved.
END $$;

-- The last mark of `kvdb_trim`: its time in seconds, and the newest and the oldest revision that could be read then.
CREATE SEQUENCE kvdb_marked_at;
CREATE SEQUENCE kvdb_marked_newest;
CREATE SEQUENCE kvdb_marked_oldest;
-- Reads below this revision have been refused for at least a minute.
CREATE SEQUENCE kvdb_prunable;

-- The most revisions that a client has asked to keep. Clients without a value of their own keep as many.
CREATE SEQUENCE kvdb_kept START 10000;
