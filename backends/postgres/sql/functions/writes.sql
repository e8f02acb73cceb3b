-- Runs transactions and puts.

-- Returns the transaction of each condition that is false for some key at revision `upto`. `write` describes the arguments.
CREATE OR REPLACE FUNCTION kvdb_failed_conditions(
    upto bigint, if_txn int[], if_key bytea[], if_end bytea[], if_how int[], if_what int[], if_number bigint[], if_value bytea[]
) RETURNS int[] LANGUAGE plpgsql AS $$
DECLARE
    -- What a condition compares. The fifth subject is the lease.
    OF_VALUE CONSTANT int := 0;
    OF_CREATED CONSTANT int := 1;
    OF_MODIFIED CONSTANT int := 2;
    OF_VERSION CONSTANT int := 3;
    -- The bits for the results that it accepts.
    LESS CONSTANT int := 1;
    EQUAL CONSTANT int := 2;
    GREATER CONSTANT int := 4;
BEGIN
    -- An empty range counts as one row of NULLs. OFFSET keeps the planner from merging the subquery, which then could not stop
    -- at the first key that fails.
    RETURN ARRAY(
        SELECT if_txn[c] FROM (SELECT generate_series(1, cardinality(if_txn)) AS c) AS conditions WHERE EXISTS (
            SELECT FROM (SELECT) AS one LEFT JOIN (
                head CROSS JOIN LATERAL (
                    SELECT value, CASE if_what[c]
                        WHEN OF_CREATED THEN created WHEN OF_MODIFIED THEN revision WHEN OF_VERSION THEN version ELSE lease
                    END AS number
                    FROM log WHERE log.key >= head.key AND (log.key, log.revision) <= (head.key, upto)
                    ORDER BY log.key DESC, log.revision DESC LIMIT 1
                ) AS stored
            ) ON head.key >= if_key[c] AND head.key < if_end[c]
            WHERE if_how[c] & CASE
                WHEN if_what[c] <> OF_VALUE THEN CASE
                    WHEN coalesce(number, 0) < if_number[c] THEN LESS
                    WHEN coalesce(number, 0) = if_number[c] THEN EQUAL
                    ELSE GREATER
                END
                WHEN value < if_value[c] THEN LESS
                WHEN value = if_value[c] THEN EQUAL
                WHEN value IS NOT NULL THEN GREATER
                ELSE 0
            END = 0
            OFFSET 0
        )
    );
END $$;

-- Returns whether the branch of transaction `txn`, or one around it, runs because a key is absent.
CREATE OR REPLACE FUNCTION kvdb_requires_absence(
    txn int, branch bool, parent int[], side bool[], if_txn int[], if_how int[], if_what int[], if_number bigint[]
) RETURNS bool LANGUAGE plpgsql AS $$
DECLARE
    OF_VALUE CONSTANT int := 0;
    EQUAL CONSTANT int := 2;
BEGIN
    WHILE txn > 0 LOOP
        IF EXISTS (
            SELECT FROM unnest(if_txn, if_what, if_number, if_how) AS condition (of_txn, what, number, how)
            WHERE of_txn = txn AND what <> OF_VALUE AND number = 0 AND (how & EQUAL <> 0) = branch
        ) THEN
            RETURN true;
        END IF;
        branch := side[txn];
        txn := parent[txn];
    END LOOP;
    RETURN false;
END $$;

-- Deletes the keys from `first` to before `until` in revision `next`, which has `changes` rows so far. Returns how many.
CREATE OR REPLACE FUNCTION kvdb_delete_range(first bytea, until bytea, next bigint, changes int, OUT removed int) LANGUAGE plpgsql AS $$
DECLARE
    DELETED CONSTANT smallint := 1;
BEGIN
    WITH gone AS (DELETE FROM head WHERE key >= first AND key < until RETURNING key)
    INSERT INTO log
        SELECT next, changes - 1 + row_number() OVER (ORDER BY gone.key), DELETED, created, version, NULL, NULL, gone.key
        FROM gone CROSS JOIN LATERAL (
            SELECT created, version FROM log WHERE key >= gone.key AND (key, revision) <= (gone.key, next)
            ORDER BY key DESC, revision DESC LIMIT 1
        ) AS stored;
    GET DIAGNOSTICS removed = ROW_COUNT;
END $$;

-- Evaluates a transaction: conditions, then the operations of the branch that they select. All writes get one revision.
--
-- A transaction can contain transactions. The first one is the outermost. `parent` and `side` tell for each one which
-- transaction contains it, from 1, and in which branch. All conditions are evaluated before the first write.
--
-- A condition holds if it holds for every key from `if_key` to before `if_end`. If there is none, it is evaluated for revision
-- 0, version 0 and lease 0, and a condition on the value does not hold. `if_how`: 1 less, 2 equal, 4 greater, or a sum of
-- these. `if_what`: 0 value, 1 created, 2 modified, 3 version, 4 lease.
--
-- `op_kind`: 0 put, 1 delete; for all keys from `op_key` to before `op_end`: 2 delete, 3 list, 4 list in reverse order.
-- `op_number` is the lease of a put, or the limit of a list. `op_flags`: 1 return the entry before, 2 keep the lease, 4 no
-- values, 8 count, 16 no revisions; `kvdb_delay_left` describes the higher bits. A put without a value keeps the value.
--
-- Row 0 has the revision after the transaction, and as its part whether the conditions held. Its version is 1 if all of it is
-- on disk, see `publish_now`, and its `created` is 1 if nobody has to be notified, see `is_unwatched`. Row -n has as its number
-- whether the conditions of transaction n held.
--
-- A *claim* creates a key under a lease, on the condition that a key is absent. It is refused during the recovery delay, and the
-- error's detail has the milliseconds that remain.
--
-- Starting a statement costs more than storing a row, so the function runs few statements. One decides all conditions, and one
-- reads the old rows of all operations. New rows are collected, and stored together at the end or before an operation that
-- may depend on them. That loop stays in one function, because each call would copy the collected rows.
CREATE OR REPLACE FUNCTION write(
    alone bool,
    parent int[], side bool[],
    if_txn int[], if_key bytea[], if_end bytea[], if_how int[], if_what int[], if_number bigint[], if_value bytea[],
    op_txn int[], op_side bool[], op_kind int[], op_key bytea[], op_end bytea[], op_value bytea[], op_number bigint[],
    op_flags int[]
) RETURNS SETOF answer
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    -- The states of a row of the log.
    WRITTEN CONSTANT smallint := 0;
    DELETED CONSTANT smallint := 1;
    -- The kinds of operations. The fifth is a list in reverse order.
    PUT CONSTANT int := 0;
    DELETE_KEY CONSTANT int := 1;
    DELETE_RANGE CONSTANT int := 2;
    LIST CONSTANT int := 3;
    -- The flags of a put or a deletion.
    WITH_PREVIOUS CONSTANT int := 1;
    KEEP_LEASE CONSTANT int := 2;
    -- Larger values are read one at a time, so that they aren't all in memory at once.
    LARGEST_OLD_VALUE CONSTANT int := 8192;

    last bigint := begin_write(alone);
    next bigint := last + 1;
    -- For each transaction: whether its conditions hold, and whether its parent has chosen its branch.
    holds bool[] := array_fill(true, ARRAY[cardinality(parent)]);
    runs bool[] := holds;
    -- For each operation, the row that its key had before this call. It is NULL if the key didn't exist.
    old_rows log[];
    -- The rows that are not stored yet, the keys that they create, and the keys that they delete.
    pending_log log[];
    pending_head head[];
    pending_deletions bytea[];
    -- The hashes of the keys that this call has written, as a set. If two keys have one hash, that only costs a second read.
    touched bool[];
    has_deleted_range bool;
    -- How many rows the new revision has so far.
    changes int := 0;
    life bigint;
    -- The result of `kvdb_since_loss`, once a leased key has been created.
    since_loss bigint;

    failed int;
    kind int;
    name bytea;
    hash int;
    is_single bool;
    was log;
    new_row log;
    remaining bigint;
    removed int;
BEGIN
    IF cardinality(if_txn) > 0 THEN
        FOREACH failed IN ARRAY kvdb_failed_conditions(last, if_txn, if_key, if_end, if_how, if_what, if_number, if_value) LOOP
            holds[failed] := false;
        END LOOP;
    END IF;
    FOR n IN 2 .. cardinality(parent) LOOP
        runs[n] := runs[parent[n]] AND holds[parent[n]] = side[n];
        RETURN NEXT (-n, 0, holds[n]::int, NULL, NULL, NULL, NULL, NULL, NULL, NULL)::answer;
    END LOOP;

    -- Reads the last row of each key whose operation runs. The value is empty if the operation neither returns nor keeps it,
    -- and NULL if it is too large and must be read later.
    old_rows := ARRAY(
        SELECT (
            SELECT CASE WHEN state = WRITTEN THEN (
                revision, sub, state, created, version, lease, ttl, NULL,
                CASE
                    WHEN NOT (op_flags[i] & WITH_PREVIOUS <> 0 OR op_kind[i] IN (PUT, LIST) AND op_value[i] IS NULL) THEN ''
                    WHEN octet_length(value) <= LARGEST_OLD_VALUE THEN value
                END
            )::log END
            FROM log WHERE runs[op_txn[i]] AND holds[op_txn[i]] = op_side[i]
                AND key >= op_key[i] AND (key, revision) <= (op_key[i], last)
            ORDER BY key DESC, revision DESC LIMIT 1
        ) FROM (SELECT generate_series(1, cardinality(op_txn)) AS i) AS operations
    );

    -- The last round has no operation, and only stores the pending rows.
    FOR op IN 1 .. cardinality(op_txn) + 1 LOOP
        CONTINUE WHEN NOT runs[op_txn[op]] OR holds[op_txn[op]] <> op_side[op];
        kind := op_kind[op];
        name := op_key[op];
        is_single := kind <= DELETE_KEY OR kind = LIST AND op_end[op] = name || '\x00'::bytea AND op_flags[op] = 0
            AND op_number[op] IS NULL;
        hash := hashtext(encode(name, 'hex')) % (32 * cardinality(op_txn) + 1);
        was := old_rows[op];
        IF is_single IS NOT TRUE OR touched[hash] OR has_deleted_range OR was.state = WRITTEN AND was.value IS NULL THEN
            IF pending_log IS NOT NULL THEN
                INSERT INTO log SELECT * FROM unnest(pending_log);
                IF pending_deletions IS NOT NULL THEN
                    DELETE FROM head WHERE key = ANY (pending_deletions);
                END IF;
                IF pending_head IS NOT NULL THEN
                    INSERT INTO head SELECT * FROM unnest(pending_head);
                END IF;
            END IF;
            EXIT WHEN kind IS NULL;
            pending_log := NULL;
            pending_head := NULL;
            pending_deletions := NULL;
            IF is_single THEN
                SELECT * INTO was FROM (
                    SELECT * FROM log WHERE key >= name AND (key, revision) <= (name, next) ORDER BY key DESC, revision DESC LIMIT 1
                ) AS newest WHERE state = WRITTEN;
            END IF;
        END IF;

        IF kind <= DELETE_KEY THEN
            touched[hash] := true;
            IF kind = DELETE_KEY THEN
                IF was.state = WRITTEN THEN
                    pending_log := pending_log || (next, changes, DELETED, was.created, was.version, NULL, NULL, name, NULL)::log;
                    pending_deletions := pending_deletions || name;
                    changes := changes + 1;
                END IF;
                RETURN NEXT (op, 0, (was.state IS NOT NULL)::int, NULL, NULL, NULL, NULL, NULL, NULL, NULL)::answer;
            ELSE
                new_row := (next, changes, WRITTEN, next, 1, op_number[op], NULL, name, coalesce(op_value[op], was.value));
                IF was.state = WRITTEN THEN
                    new_row.created := was.created;
                    new_row.version := was.version + 1;
                    IF op_flags[op] & KEEP_LEASE <> 0 THEN
                        new_row.lease := was.lease;
                    ELSIF new_row.lease IS DISTINCT FROM was.lease THEN
                        UPDATE head SET lease = new_row.lease WHERE key = name;
                    END IF;
                ELSIF op_value[op] IS NULL OR op_flags[op] & KEEP_LEASE <> 0 THEN
                    RAISE EXCEPTION 'a put that keeps the value or the lease needs a key that exists' USING ERRCODE = 'KV001';
                ELSE
                    pending_head := pending_head || (name, new_row.lease)::head;
                END IF;
                IF new_row.lease IS NOT NULL THEN
                    new_row.ttl := live_ttl(new_row.lease);
                    IF new_row.ttl IS NULL THEN
                        RAISE EXCEPTION 'the lease has expired or was revoked' USING ERRCODE = 'KV002';
                    END IF;
                END IF;
                IF new_row.lease IS NOT NULL AND new_row.created = next THEN
                    since_loss := coalesce(since_loss, kvdb_since_loss());
                    remaining := kvdb_delay_left(since_loss, new_row.ttl, op_flags[op]);
                    IF remaining > 0 AND kvdb_requires_absence(op_txn[op], op_side[op], parent, side, if_txn, if_how, if_what, if_number) THEN
                        RAISE EXCEPTION 'the store may have lost writes, so it grants no lock or job for % s more', ceil(remaining / 1000.0)
                            USING ERRCODE = '57P03', CONSTRAINT = 'recovery_delay', DETAIL = remaining::text;
                    END IF;
                END IF;
                pending_log := pending_log || new_row;
                changes := changes + 1;
                RETURN NEXT (
                    op, 0, NULL, NULL, CASE WHEN op_value[op] IS NULL THEN was.value END, next, new_row.created,
                    new_row.version, new_row.lease, new_row.ttl
                )::answer;
            END IF;
            IF was.state = WRITTEN AND op_flags[op] & WITH_PREVIOUS <> 0 THEN
                RETURN NEXT (op, 1, NULL, NULL, was.value, was.revision, was.created, was.version, was.lease, was.ttl)::answer;
            END IF;
        ELSIF is_single THEN
            -- A plain list of one key is a get.
            RETURN NEXT (op, 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL)::answer;
            IF was.state = WRITTEN THEN
                RETURN NEXT (op, 2, NULL, name, was.value, was.revision, was.created, was.version, was.lease, was.ttl)::answer;
            END IF;
        ELSIF kind = DELETE_RANGE THEN
            removed := kvdb_delete_range(name, op_end[op], next, changes);
            changes := changes + removed;
            has_deleted_range := has_deleted_range OR removed > 0;
            RETURN NEXT (op, 0, removed, NULL, NULL, NULL, NULL, NULL, NULL, NULL)::answer;
        ELSE
            DECLARE
                WITHOUT_VALUES CONSTANT int := 4;
                WITH_COUNT CONSTANT int := 8;
                WITHOUT_REVISIONS CONSTANT int := 16;
                until bytea := op_end[op];
                most bigint := op_number[op];
                flags int := op_flags[op];
                total bigint;
            BEGIN
                IF flags & WITH_COUNT <> 0 THEN
                    total := (SELECT count(*) FROM head WHERE key >= name AND key < until);
                END IF;
                RETURN NEXT (op, 0, total, NULL, NULL, NULL, NULL, NULL, NULL, NULL)::answer;
                CONTINUE WHEN most = 0;
                -- Lists the keys with their last rows. Each direction has its own branch, which follows the index to the limit.
                RETURN QUERY
                    SELECT op, 2, NULL::bigint, names.key, CASE WHEN flags & WITHOUT_VALUES = 0 THEN value END, revision, created,
                        version, stored.lease, ttl
                    FROM (
                        (SELECT key FROM head WHERE kind = LIST AND key >= name AND key < until ORDER BY key LIMIT most)
                        UNION ALL
                        (SELECT key FROM head WHERE kind <> LIST AND key >= name AND key < until ORDER BY key DESC LIMIT most)
                    ) AS names LEFT JOIN LATERAL (
                        SELECT * FROM log
                        WHERE flags & WITHOUT_REVISIONS = 0 AND key >= names.key AND (key, revision) <= (names.key, next)
                        ORDER BY key DESC, revision DESC LIMIT 1
                    ) AS stored ON true;
            END;
        END IF;
    END LOOP;

    IF changes = 0 THEN
        RETURN NEXT (0, holds[1]::int, last, NULL, NULL, NULL, is_unwatched(), NULL, NULL, NULL)::answer;
        RETURN;
    END IF;
    SELECT * INTO life FROM kvdb_life();
    RETURN NEXT (0, holds[1]::int, next, NULL, NULL, NULL, is_unwatched(), publish_now(next), NULL, life)::answer;
END $$;

-- Writes one key, with at most one condition on it. Most writes are that, and `write` takes a fifth longer for them. The rows
-- are the same. `wanted`: NULL for no condition; 0 if the key must not exist; -1 if it must; else the revision of its last write.
CREATE OR REPLACE FUNCTION put(alone bool, name bytea, content bytea, held_by bigint, wanted bigint, flags int)
RETURNS SETOF answer
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    last bigint;
    next bigint;
    was log;
    present bool;
    since bigint;
    times bigint := 1;
    held_for bigint;
BEGIN
    -- Only `write` enforces the recovery delay.
    IF wanted = 0 AND held_by IS NOT NULL THEN
        RETURN QUERY SELECT * FROM write(
            alone, '{0}', '{t}', '{1}', ARRAY[name], ARRAY[name || '\x00'::bytea], '{2}', '{1}', '{0}', '{NULL}',
            '{1}', '{t}', '{0}', ARRAY[name], '{NULL}', ARRAY[content], ARRAY[held_by], ARRAY[flags]
        );
        RETURN;
    END IF;
    last := begin_write(alone);
    next := last + 1;
    since := next;
    SELECT * INTO was FROM log WHERE key >= name AND (key, revision) <= (name, next)
        ORDER BY key DESC, revision DESC LIMIT 1;
    present := coalesce(was.key = name AND was.state = 0, false);
    IF wanted IS NOT NULL AND (
        CASE wanted WHEN 0 THEN present WHEN -1 THEN NOT present ELSE NOT present OR was.revision <> wanted END
    ) THEN
        RETURN NEXT (0, 0, last, NULL, NULL, NULL, is_unwatched(), NULL, NULL, NULL)::answer;
        RETURN;
    END IF;
    IF held_by IS NOT NULL THEN
        held_for := live_ttl(held_by);
        IF held_for IS NULL THEN
            RAISE EXCEPTION 'the lease has expired or was revoked' USING ERRCODE = 'KV002';
        END IF;
    END IF;
    IF present THEN
        since := was.created;
        times := was.version + 1;
    END IF;
    INSERT INTO log VALUES (next, 0, 0, since, times, held_by, held_for, name, content);
    IF NOT present THEN
        INSERT INTO head VALUES (name, held_by);
    ELSIF held_by IS DISTINCT FROM was.lease THEN
        UPDATE head SET lease = held_by WHERE key = name;
    END IF;
    RETURN NEXT (1, 0, NULL, NULL, NULL, next, since, times, held_by, held_for)::answer;
    IF present AND flags & 1 <> 0 THEN
        RETURN NEXT (
            1, 1, NULL, NULL, was.value, was.revision, was.created, was.version, was.lease, was.ttl
        )::answer;
    END IF;
    RETURN NEXT (0, 1, next, NULL, NULL, NULL, is_unwatched(), publish_now(next), NULL, (SELECT * FROM kvdb_life()))::answer;
END $$;

-- Writes distinct keys without a lease, each with its own condition and revision. `wanted` is as in `put`. Row n has the result of the
-- n-th put, unless its condition has failed. The last row is that of `write`, and its part is 0 if one of the keys in `absent` exists.
-- Nothing is written then.
CREATE OR REPLACE FUNCTION kvdb_put_set(names bytea[], contents bytea[], wanted bigint[], absent bytea[]) RETURNS SETOF answer
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    last bigint := begin_write();
BEGIN
    IF cardinality(absent) > 0 AND EXISTS (SELECT FROM head WHERE key = ANY (absent)) THEN
        RETURN NEXT (0, 0, last, NULL, NULL, NULL, is_unwatched(), NULL, NULL, NULL)::answer;
        RETURN;
    END IF;
    RETURN QUERY WITH written AS MATERIALIZED (
        SELECT n::int, name, content, last + row_number() OVER () AS next, was.created AS since, was.version AS times, was.lease AS held_by
        FROM unnest(names, contents, wanted) WITH ORDINALITY AS puts (name, content, want, n) LEFT JOIN LATERAL (
            SELECT revision, state, created, version, lease FROM log WHERE key >= name AND (key, revision) <= (name, last)
            ORDER BY key DESC, revision DESC LIMIT 1
        ) AS was ON was.state = 0
        WHERE want IS NULL OR CASE want WHEN 0 THEN was.revision IS NULL WHEN -1 THEN was.revision IS NOT NULL ELSE was.revision = want END
    ), logged AS (
        INSERT INTO log SELECT next, 0, 0, coalesce(since, next), coalesce(times, 0) + 1, NULL, NULL, name, content FROM written
    ), added AS (
        INSERT INTO head SELECT name, NULL FROM written WHERE since IS NULL
    ), detached AS (
        UPDATE head SET lease = NULL WHERE key = ANY (ARRAY(SELECT name FROM written WHERE held_by IS NOT NULL))
    )
    SELECT n, 0, NULL::bigint, NULL::bytea, NULL::bytea, next, coalesce(since, next), coalesce(times, 0) + 1, NULL::bigint, NULL::bigint
    FROM written;
    RETURN NEXT (0, 1, last, NULL, NULL, NULL, is_unwatched(), NULL, NULL, (SELECT * FROM kvdb_life()))::answer;
END $$;
