-- Creates the tables of a store.
--
-- A transaction that stays open for hours anywhere in the server keeps all rows that are deleted meanwhile. Therefore no
-- row here is updated by every write: a reader would have to pass all its old versions.

-- Every write, in the order of revisions. A value is stored here and nowhere else. `state`: 0 written, 1 deleted, 2 deleted
-- because its lease expired. The rows of the last revision always stay: they tell the revision of the store.
CREATE TABLE log (
    revision bigint NOT NULL,
    sub int NOT NULL,
    state smallint NOT NULL,
    created bigint NOT NULL,
    version bigint NOT NULL,
    lease bigint,
    ttl bigint,
    key bytea NOT NULL,
    value bytea,
    PRIMARY KEY (revision, sub)
);
-- A revision writes a key once. The last version of a key is found by `(key, revision) <= (the key, a revision)` in the order of
-- both: it can be the row of another key. With `key = ..`, the planner may take the primary key and read the whole log.
CREATE UNIQUE INDEX log_key ON log (key, revision);

-- The keys that exist after the last revision.
CREATE TABLE head (
    key bytea PRIMARY KEY,
    lease bigint
);
CREATE INDEX head_lease ON head (lease) WHERE lease IS NOT NULL;

-- The durable horizon: all revisions up to the greatest one here are on disk. `write` does not wait for the disk while it
-- keeps other writers out; `publish` waits, together with everybody else who does. Readers see no later revision, so they
-- see nothing that a crash can take back.
CREATE TABLE flushed (
    revision bigint PRIMARY KEY
);
INSERT INTO flushed VALUES (1);

-- Leases with their TTL in milliseconds.
CREATE TABLE leases (
    id bigint PRIMARY KEY,
    ttl bigint NOT NULL
);

-- When leases end. The table is not in the write-ahead log: keeping a lease alive writes nothing to disk. PostgreSQL empties
-- it after a crash and on a promoted replica, and then each lease starts again. See `functions/deadlines.sql`.
CREATE UNLOGGED TABLE deadlines (
    lease bigint PRIMARY KEY,
    ttl bigint NOT NULL,
    deadline timestamptz NOT NULL
) WITH (fillfactor = 50);

-- Sequences are changed in place, so that no old versions pile up. Reads below `compacted` are refused. Rows that only reads
-- below `pruned` need are deleted.
CREATE SEQUENCE compacted;
CREATE SEQUENCE pruned;

-- Which client cleans up, see `on_duty`: the time of its last sign of life, in milliseconds, times 65536, plus its number.
CREATE SEQUENCE duty MINVALUE 0 START 0;

CREATE TABLE meta (
    one bool PRIMARY KEY DEFAULT true CHECK (one),
    version int NOT NULL,
    store uuid NOT NULL DEFAULT gen_random_uuid(),
    timeline text
);
INSERT INTO meta (version) VALUES (1);

-- Revisions that were given by a server that is lost, see `follow_timeline`.
CREATE TABLE lost (
    since bigint PRIMARY KEY,
    upto bigint NOT NULL
);

-- The present keys, for people.
CREATE VIEW entries AS
    SELECT encode(head.key, 'escape') AS key, value, created, revision AS modified, version, head.lease FROM head
    CROSS JOIN LATERAL (
        SELECT * FROM log WHERE log.key = head.key ORDER BY revision DESC LIMIT 1
    ) AS last;

-- What the functions return: entries and numbers. `op` is the operation that a row belongs to, from 1; rows about the whole
-- call have 0 or less. `part`: 0 result, 1 entry before the write, 2 entry of a list.
CREATE TYPE answer AS (
    op int,
    part int,
    number bigint,
    key bytea,
    value bytea,
    modified bigint,
    created bigint,
    version bigint,
    lease bigint,
    ttl bigint
);
