package interop

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// portworx is the lock of github.com/portworx/kvdb on etcd: a key with a TTL of 16 s, created by the first who finds it
// absent, written again under another lease every 2 s, and deleted if its value is still the holder's.
type portworx struct {
	client *clientv3.Client
	key    string
	value  string
}

const (
	portworxTTL     = 16
	portworxRefresh = 2 * time.Second
	portworxRetry   = time.Second
)

// write puts the key if its last write is this revision, 0 for an absent key; returns the new revision, or 0.
func (p *portworx) write(ctx context.Context, revision int64) (int64, error) {
	lease, err := p.client.Grant(ctx, portworxTTL)
	if err != nil {
		return 0, err
	}
	reply, err := p.client.Txn(ctx).
		If(clientv3.Compare(clientv3.ModRevision(p.key), "=", revision)).
		Then(clientv3.OpPut(p.key, p.value, clientv3.WithLease(lease.ID))).
		Commit()
	if err != nil {
		return 0, err
	}
	if !reply.Succeeded {
		_, err := p.client.Revoke(ctx, lease.ID)
		return 0, err
	}
	return reply.Header.Revision, nil
}

// under runs a function while it holds the lock.
func (p *portworx) under(ctx context.Context, inside func() error) error {
	revision, err := p.write(ctx, 0)
	for ; err == nil && revision == 0; revision, err = p.write(ctx, 0) {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(portworxRetry):
		}
	}
	if err != nil {
		return err
	}
	done := make(chan error, 1)
	go func() { done <- inside() }()
	for {
		select {
		case err := <-done:
			_, deleted := p.client.Txn(ctx).
				If(clientv3.Compare(clientv3.Value(p.key), "=", p.value)).
				Then(clientv3.OpDelete(p.key)).
				Commit()
			return errors.Join(err, deleted)
		case <-time.After(portworxRefresh):
			if revision, err = p.write(ctx, revision); err != nil || revision == 0 {
				return fmt.Errorf("the lock key was taken away: %w", err)
			}
		}
	}
}

// Three Go processes are replaced by kvdb one by one, first with the lock key of the Go library, then without it.
func TestRollingUpgradeFromPortworx(t *testing.T) {
	ctx, client := open(t)
	const name = "volume"
	// A waiter of the Go library looks once a second: the lock must be free for a while to be seen.
	const pause = 500 * time.Millisecond
	goWorker := func(n int) *worker {
		lock := portworx{client: client, key: "app/app/" + name, value: fmt.Sprintf(`{"LockerID":"node-%d"}`, n)}
		return work(fmt.Sprintf("Go node %d", n), pause, func() error {
			return lock.under(ctx, func() error { return inside(ctx, client, name) })
		})
	}
	running := []*worker{goWorker(1), goWorker(2), goWorker(3)}
	for _, w := range running {
		w.until(t, 1)
	}
	taken := 0
	for _, options := range []string{"/app?compat=portworx", "/app"} {
		for n := range running {
			w := work(fmt.Sprintf("kvdb node %d with %s", n+1, options), pause, func() error { return kvdbTurn(options, name) })
			taken += running[n].leave(t)
			running[n] = w
			// The other workers must continue, too.
			for _, w := range running {
				w.until(t, w.taken.Load()+1)
			}
		}
	}
	for _, w := range running {
		taken += w.leave(t)
	}
	counted(ctx, t, client, name, taken)
}
