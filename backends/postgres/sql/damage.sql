-- Lists objects of an app that kvdb 439cbd7 may have changed, because the option `schema` named the app's schema. It only reads.
SELECT app.oid::regprocedure::text AS object, 'became SECURITY DEFINER, and PUBLIC lost EXECUTE' AS damage
FROM pg_proc app JOIN pg_proc own ON own.pronamespace = app.pronamespace AND own.proname = 'read_horizon'
WHERE app.prosecdef AND app.proconfig @> own.proconfig AND app.proname || '/' || app.pronargs NOT IN (
    'hello/0', 'publish/0', 'watch/0', 'unwatch/0', 'write/18', 'put/6', 'grant_lease/2', 'keep_lease/1', 'revoke_lease/1',
    'on_duty/1', 'expire_leases/1', 'lease_info/1', 'read_horizon/0', 'get/2', 'list/8', 'changes/7', 'compact/2', 'prune/2',
    'shrink/1', 'kvdb_rewrite/1', 'kvdb_keep/1', 'kvdb_trim/2', 'kvdb_put_set/4'
)
UNION ALL
SELECT attrelid::regclass::text, 'every version became 1, if kvdb was pointed at this schema'
FROM pg_attribute JOIN pg_class ON pg_class.oid = attrelid
WHERE relname = 'meta' AND attname = 'version'
    AND NOT EXISTS (SELECT FROM pg_proc WHERE pronamespace = relnamespace AND proname = 'read_horizon');
