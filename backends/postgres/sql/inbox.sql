-- Creates or updates the inbox (format 1), in which apps add jobs within their own transactions. The search path begins with its schema, and the
-- setting `kvdb.store` names the store's schema.
--
-- An app's transaction never touches the store, so it cannot block it. Rows commit out of order, so no reader keeps a position:
-- a row waits until the transaction that writes its job deletes it.

-- `queue` is the absolute key of the queue's directory. A row with a `reason` cannot become a job.
CREATE TABLE IF NOT EXISTS jobs (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    queue text COLLATE "C" NOT NULL CHECK (octet_length(queue) BETWEEN 1 AND 2000),
    value bytea NOT NULL,
    key text,
    run_at timestamptz,
    priority text,
    group_name text CHECK (octet_length(group_name) <= 2000),
    keep_finished interval,
    added_at timestamptz NOT NULL DEFAULT now(),
    reason text
) WITH (vacuum_truncate = false);

DO $$
DECLARE
    kind record;
BEGIN
    -- `IF NOT EXISTS` would wait for the apps' open transactions.
    IF to_regclass('jobs_waiting') IS NULL THEN
        CREATE INDEX jobs_waiting ON jobs (queue, id) WHERE reason IS NULL;
        COMMENT ON TABLE jobs IS 'kvdb inbox 1';
    END IF;

    -- `put` adds a job when the caller's transaction commits, and returns the number of its row. Anyone who can connect to the
    -- database can listen, so the notification has only a hash of the queue's name.
    FOR kind IN SELECT * FROM (VALUES
        ('bytea', 'value'), ('text', $sql$convert_to(value, 'UTF8')$sql$),
        ('json', $sql$convert_to(value::text, 'UTF8')$sql$), ('jsonb', $sql$convert_to(value::text, 'UTF8')$sql$)
    ) AS kinds (name, bytes) LOOP
        EXECUTE format($sql$
            CREATE OR REPLACE FUNCTION put(
                domain text, queue text, value %s, key text DEFAULT NULL, run_at timestamptz DEFAULT NULL,
                priority text DEFAULT NULL, group_name text DEFAULT NULL, keep_finished interval DEFAULT NULL
            ) RETURNS bigint LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $put$
            DECLARE
                path text := CASE WHEN domain ~ '(^|/)$' THEN domain ELSE domain || '/' END || queue;
                added bigint;
            BEGIN
                IF path IS NULL OR queue = '' OR path ~ '(^|/)_kvdb(/|$)' OR value IS NULL THEN
                    RAISE EXCEPTION 'a job needs a domain, a queue and a value, and no name may have the segment _kvdb'
                        USING ERRCODE = '22023', HINT = 'If the store has no domain, pass an empty text.';
                END IF;
                INSERT INTO jobs (queue, value, key, run_at, priority, group_name, keep_finished)
                    VALUES (path, %s, key, run_at, priority, group_name, keep_finished) RETURNING id INTO added;
                PERFORM pg_notify(%L, left(encode(sha256(convert_to(path, 'UTF8')), 'hex'), 8));
                RETURN added;
            END $put$
        $sql$, kind.name, kind.bytes, current_setting('kvdb.store'));
    END LOOP;
END $$;

-- Limits a time to those that a client can represent.
CREATE OR REPLACE FUNCTION finite(at timestamptz) RETURNS timestamptz LANGUAGE sql IMMUTABLE STRICT AS $$
    SELECT least(greatest(at, '1970-01-01Z'), '9999-01-01Z')
$$;

CREATE OR REPLACE FUNCTION count_rows(prefix text)
RETURNS TABLE (queue text, waiting bigint, rejected bigint, last_row bigint, first_due timestamptz)
LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET lock_timeout = '1s' AS $$
    SELECT queue, count(*) - count(reason), count(reason), max(id),
        min(finite(coalesce(run_at, added_at))) FILTER (WHERE reason IS NULL)
    FROM jobs WHERE starts_with(queue, prefix) GROUP BY queue
$$;

-- Returns at most `most` of a queue's oldest rows, and stops after about `bytes`. A value above `largest` is NULL.
CREATE OR REPLACE FUNCTION read_rows(path text, most bigint, bytes bigint, largest bigint)
RETURNS TABLE (id bigint, value bytea, key text, run_at timestamptz, priority text, group_name text, keep_seconds bigint)
LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET lock_timeout = '1s' SET enable_seqscan = off SET jit = off AS $$
    SELECT id, CASE WHEN octet_length(value) <= largest THEN value END, left(key, 2000), finite(run_at),
        left(coalesce(priority, 'normal'), 100), group_name, least(greatest(ceil(extract(epoch FROM keep_finished)), 0), 1e10)::bigint
    FROM (
        SELECT *, sum(octet_length(value)) OVER (ORDER BY id) - octet_length(value) AS before
        FROM (SELECT * FROM jobs WHERE queue = path AND reason IS NULL ORDER BY id LIMIT most) AS oldest
    ) AS sized WHERE before < bytes ORDER BY id
$$;

-- Locks rows, and returns `alone` if all of them are still waiting. A client passes that on to the store's `write`, which
-- therefore runs only then, and never waits for a row while it keeps other writers out. With the default estimate of
-- 1,000 rows, the server would compile each such statement, which takes 30 ms.
CREATE OR REPLACE FUNCTION hold_rows(ids bigint[], alone bool) RETURNS SETOF bool ROWS 1
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET lock_timeout = '200ms' SET enable_seqscan = off AS $$
DECLARE
    held bigint;
BEGIN
    PERFORM FROM jobs WHERE id = ANY (ids) AND reason IS NULL ORDER BY id FOR UPDATE;
    GET DIAGNOSTICS held = ROW_COUNT;
    LOCK jobs IN ROW EXCLUSIVE MODE;
    IF held = cardinality(ids) THEN
        RETURN NEXT alone;
    END IF;
EXCEPTION WHEN lock_not_available THEN
    -- The client reads the rows again.
END $$;

CREATE OR REPLACE FUNCTION delete_rows(ids bigint[]) RETURNS bool
LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off AS $$
    DELETE FROM jobs WHERE id = ANY (ids);
    SELECT true
$$;

CREATE OR REPLACE FUNCTION reject_row(number bigint, why text) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET lock_timeout = '1s' AS $$
    UPDATE jobs SET reason = why WHERE id = number
$$;

-- Lets a role add jobs, and nothing else.
CREATE OR REPLACE FUNCTION allow(name text) RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    EXECUTE format('GRANT USAGE ON SCHEMA %I TO %I', current_schema(), name);
    EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO %I', (
        SELECT string_agg(oid::regprocedure::text, ', ') FROM pg_proc WHERE pronamespace = current_schema()::regnamespace AND proname = 'put'
    ), name);
END $$;

-- Whoever may use the store may also use its inbox.
DO $$
DECLARE
    allowed text;
BEGIN
    EXECUTE format('REVOKE ALL ON ALL FUNCTIONS IN SCHEMA %I FROM PUBLIC', current_schema());
    FOR allowed IN
        SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
        FROM pg_proc, aclexplode(coalesce(proacl, acldefault('f', proowner)))
        WHERE pronamespace = quote_ident(current_setting('kvdb.store'))::regnamespace AND proname = 'publish'
    LOOP
        EXECUTE format('GRANT USAGE ON SCHEMA %1$I TO %2$s; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA %1$I TO %2$s', current_schema(), allowed);
    END LOOP;
END $$;
