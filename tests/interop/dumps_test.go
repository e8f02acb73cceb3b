package interop

import (
	"encoding/json"
	"os"
	"os/exec"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// pair has the fields and types that Deserialize of portworx/kvdb gives to encoding/json. The library is not linked.
type pair struct {
	Key                                    string
	Value                                  []byte
	Action                                 int
	TTL                                    int64
	KVDBIndex, CreatedIndex, ModifiedIndex uint64
}

var hidden = regexp.MustCompile(`/_[^/]*$`)

// volumes fills the domain of a test. The result lists it with the request and the filter of the library's Enumerate.
func volumes(t *testing.T) func(prefix string) []pair {
	ctx, client := open(t)
	domain := t.Name() + "/"
	for key, value := range map[string]string{"vol": "", "vol-1": "\xff\x00", "vol-2": "b", "vol/_a": "c", "vol/_b/c": "d", "vom": "e"} {
		if _, err := client.Put(ctx, domain+key, value); err != nil {
			t.Fatal(err)
		}
	}
	return func(prefix string) (pairs []pair) {
		found, err := client.Get(ctx, domain+prefix, clientv3.WithPrefix())
		if err != nil {
			t.Fatal(err)
		}
		for _, kv := range found.Kvs {
			if !hidden.Match(kv.Key) {
				pairs = append(pairs, pair{
					Key: string(kv.Key[len(domain):]), Value: append([]byte{}, kv.Value...), Action: 4,
					CreatedIndex: uint64(kv.CreateRevision), ModifiedIndex: uint64(kv.ModRevision),
				})
			}
		}
		return pairs
	}
}

// dump runs the Rust example portworx_dump on the domain of a test.
func dump(t *testing.T, prefix ...string) string {
	uri := os.Getenv("KVDB_INTEROP_ETCD") + "/" + t.Name()
	output, err := run(exec.Command(os.Getenv("KVDB_INTEROP_DUMP"), append([]string{uri}, prefix...)...), "")
	if err != nil {
		t.Fatal(err)
	}
	return output
}

func TestEnumerateReturnsTheSameKeys(t *testing.T) {
	enumerate := volumes(t)
	for prefix, count := range map[string]int{"": 5, "vol": 4, "vol-": 2, "vol/": 1, "x": 0} {
		var keys []string
		for _, found := range enumerate(prefix) {
			keys = append(keys, found.Key)
		}
		if ours := strings.Fields(dump(t, prefix)); len(ours) != count || !slices.Equal(ours, keys) {
			t.Errorf("%q: kvdb finds %q, Go finds %q", prefix, ours, keys)
		}
	}
}

func TestDeserializeReadsOurDump(t *testing.T) {
	expected := volumes(t)("")
	var read []pair
	if err := json.Unmarshal([]byte(dump(t)), &read); err != nil {
		t.Fatal(err)
	}
	for n := range read {
		// The revision of the store rises when a lease of another test ends.
		read[n].KVDBIndex = 0
	}
	if !reflect.DeepEqual(read, expected) {
		t.Fatalf("Go reads %v, the store has %v", read, expected)
	}
}
