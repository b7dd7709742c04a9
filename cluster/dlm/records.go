package dlm

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"ssi/cluster/registry"
	"ssi/internal/errno"
)

// Keys of the registry.
const (
	spacesPrefix = "/sys/dlm/spaces/" // ID: space
	locksPrefix  = "/sys/dlm/locks/"  // ID/INODE: locks
	// writersPrefix has a key for each writer, which each of its changes compares and writes: one that got no answer
	// cannot take effect after a later one.
	writersPrefix = "/sys/dlm/writers/"
)

func spaceKey(id uint32) string { return fmt.Sprintf("%s%08x", spacesPrefix, id) }

// store is what is needed of cluster.Registry.
type store interface {
	View(context.Context) (registry.View, error)
	Txn(context.Context, bool, []*registry.Compare, ...*registry.Op) (*registry.Result, error)
}

// records is the registry as one goroutine reads and writes it.
type records struct {
	store  store
	writer string
	view   registry.View
	usage  usage
}

// refresh gets all that was written before.
func (r *records) refresh(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	r.view, err = r.store.View(ctx)
	return err
}

// read leaves into as it is if there is no such key.
func (r *records) read(key string, into any) error {
	if e, err := r.view.Get(key); err == nil {
		if err := json.Unmarshal(e.Value, into); err != nil {
			return fmt.Errorf("registry key %s: %w", key, err)
		}
	}
	return nil
}

func (r *records) unchanged(key string) *registry.Compare {
	if e, err := r.view.Get(key); err == nil {
		return registry.Check(key, e.Mod)
	}
	return registry.Check(key, 0)
}

// swap writes a key, or removes it, and refreshes. done is false if somebody else was quicker.
func (r *records) swap(ctx context.Context, key string, value any, remove bool) (done bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	b, err := json.Marshal(value)
	if err != nil {
		return false, err
	}
	op, own := registry.PutOp(key, b, 0), writersPrefix+r.writer
	if remove {
		op = registry.DeleteOp(key)
	}
	checks := []*registry.Compare{r.unchanged(key), r.unchanged(own)}
	_, err = r.store.Txn(ctx, true, checks, op, registry.PutOp(own, nil, 0))
	if err != nil && errno.KindOf(err) != errno.Exists {
		return false, fmt.Errorf("write %s: %w", key, err)
	}
	return err == nil, r.refresh(ctx)
}

// spaces is all lockspaces, by their IDs.
func (r *records) spaces() (map[uint32]space, error) {
	entries, _, err := r.view.List(spacesPrefix, 0, "")
	all := map[uint32]space{}
	for _, e := range entries {
		var s space
		if err := r.read(e.Key, &s); err != nil {
			return nil, err
		}
		all[spaceID(s.Name)] = s
	}
	return all, err
}

// held is the locks at a key that count.
func (r *records) held(key string) (locks, error) {
	var s space
	var all locks
	id, _, _ := strings.Cut(strings.TrimPrefix(key, locksPrefix), "/")
	if err := r.read(spacesPrefix+id, &s); err != nil {
		return nil, err
	}
	err := r.read(key, &all)
	return all.of(s), err
}

// try carries out a request for a POSIX lock. It goes round again only when another node has got on.
func (r *records) try(ctx context.Context, by life, req request) (request, error) {
	key := fmt.Sprintf("%s%08x/%d", locksPrefix, req.Space, req.Inode)
	uid := userOf(req.PID)
	for {
		before, err := r.held(key)
		if err != nil {
			return req, err
		}
		after, answer := before.apply(by, uid, req)
		if slices.Equal(before, after) {
			return answer, nil
		}
		if room, err := r.hasRoom(uid, len(after)-len(before)); !room {
			return req.answer(noRoom), err
		}
		done, err := r.swap(ctx, key, after, len(after) == 0)
		if done {
			r.usage.replace(before, after)
		}
		if errno.KindOf(err) == errno.Full && req.Op == opLock {
			return req.answer(noRoom), nil
		}
		if done || err != nil {
			return answer, err
		}
	}
}

// sweep removes a key that has only locks of dead nodes; found is false if there is none.
func (r *records) sweep(ctx context.Context) (found bool, err error) {
	entries, _, err := r.view.List(locksPrefix, 0, "")
	for _, e := range entries {
		if held, err := r.held(e.Key); err == nil && len(held) == 0 {
			_, err = r.swap(ctx, e.Key, nil, true)
			return true, err
		}
	}
	return false, err
}
