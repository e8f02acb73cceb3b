-- Orders writes, makes them durable, and tells writers whether anybody watches.
--
-- The first number of each advisory lock is `kvdb` in ASCII, which keeps it apart from the locks of other applications.

-- Keeps other writers out until the transaction ends. Revisions are then committed in their order, which makes a reader's
-- position in the log a number. Returns the last revision.
--
-- The commit does not wait for the disk, so that the next writer need not wait for that, either; `publish` does. Only a writer
-- who is `alone` waits for the disk at once, which saves a call: `publish_now` then shows its write to readers.
--
-- Clients recognize a store by this function's name and the number of its lock.
CREATE OR REPLACE FUNCTION begin_write(alone bool DEFAULT false) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    is_linux bool;
    ignored text;
    last bigint;
BEGIN
    -- A direct connection has this limit already. Systems other than Linux lack it, and log each attempt to set it.
    IF current_setting('tcp_user_timeout') <> '5000' THEN
        is_linux := true;
        -- A hardened server may refuse the function.
        IF has_function_privilege('version()'::regprocedure, 'EXECUTE') THEN
            is_linux := version() LIKE '%linux%';
        END IF;
        IF is_linux THEN
            ignored := set_config('tcp_user_timeout', '5s', true);
        END IF;
    END IF;
    IF alone AND pg_try_advisory_xact_lock(1802921058, 'log'::regclass::oid::int) THEN
        IF current_setting('synchronous_commit') = 'off' THEN
            ignored := set_config('synchronous_commit', 'on', true);
        END IF;
    ELSE
        ignored := set_config('synchronous_commit', 'off', true);
        ignored := pg_advisory_xact_lock(1802921058, 'log'::regclass::oid::int);
    END IF;
    SELECT revision INTO last FROM log ORDER BY revision DESC, sub DESC LIMIT 1;
    IF last IS NULL THEN
        -- Only a new store may have an empty log. If the rows have arrived in the meantime, the next query finds them.
        PERFORM horizon();
        last := coalesce((SELECT revision FROM log ORDER BY revision DESC, sub DESC LIMIT 1), 1);
    END IF;
    IF current_setting('kvdb.timeline', true) IS DISTINCT FROM kvdb_identity() THEN
        last := follow_timeline(last);
    END IF;
    RETURN last;
END $$;

-- Shows a revision to readers if its commit waits for the disk. Returns 1 then, and NULL if `publish` has to be called.
CREATE OR REPLACE FUNCTION publish_now(written bigint) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('synchronous_commit') = 'off' THEN
        RETURN NULL;
    END IF;
    INSERT INTO flushed VALUES (written);
    RETURN 1;
END $$;

-- Waits until all revisions so far are on disk, and shows them to readers. If another session is writing the same row, this
-- one waits for it and has nothing left to do. Returns `kvdb_life`, as the last row of a write does: behind a pooler, the server
-- may have crashed between the two, and lost the write.
CREATE OR REPLACE FUNCTION publish() RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    last bigint;
    newest bigint;
    ignored text;
BEGIN
    SELECT (SELECT revision FROM log ORDER BY revision DESC, sub DESC LIMIT 1),
        (SELECT revision FROM flushed ORDER BY revision DESC LIMIT 1) INTO last, newest;
    ignored := kvdb_identity();
    IF last > newest THEN
        IF current_setting('synchronous_commit') = 'off' THEN
            ignored := set_config('synchronous_commit', 'on', true);
        END IF;
        INSERT INTO flushed VALUES (last) ON CONFLICT DO NOTHING;
    END IF;
    RETURN (SELECT * FROM kvdb_life());
END $$;

-- Starts to watch: from now on, writers notify. They find out by a lock that this session shares with all that watch. It is named
-- after the schema, because a restore changes the numbers of tables. Waits for the writers who did not find the lock, until their
-- writes are on disk.
CREATE OR REPLACE FUNCTION watch() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
BEGIN
    PERFORM pg_advisory_lock_shared(1802921058, hashtext(current_schema() || '.head'));
    PERFORM begin_write();
    PERFORM publish();
END $$;

-- Stops watching.
CREATE OR REPLACE FUNCTION unwatch() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
BEGIN
    -- It can have the lock twice, if the first `watch` failed after it took it.
    PERFORM pg_advisory_unlock_all();
END $$;

-- Returns 1 if no session watches. Only a writer who keeps others out may call it, because two would find each other's lock.
CREATE OR REPLACE FUNCTION is_unwatched() RETURNS int LANGUAGE plpgsql AS $$
BEGIN
    -- A session that began to watch before a migration can have the second lock instead of the first.
    RETURN (
        pg_try_advisory_xact_lock(1802921058, hashtext(current_schema() || '.head'))
        AND pg_try_advisory_xact_lock(1802921058, 'head'::regclass::oid::int)
    )::int;
END $$;
