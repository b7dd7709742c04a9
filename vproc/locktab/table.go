package locktab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
)

const (
	// methodList returns the locks of a node as JSON. Its argument is true to list only those of the kernel.
	methodList = "ssi.vproc.Locks/List"
	listTime   = 3 * time.Second
	kernelFile = "/proc/locks"
)

// Peers is the nodes that are UP.
type Peers interface {
	Self() id.Node
	Nodes() []id.Node
	Call(ctx context.Context, n id.Node, method string, req, reply proto.Message) error
}

// Source calls api.MethodFileLocks of one local daemon.
type Source func(context.Context) (api.FileLocks, error)

// Config is what a Table needs.
type Config struct {
	Peers   Peers
	Sources []Source
	Shared  func() []string              // returns the mount points of the shared file systems
	Mounts  func() ([]proc.Mount, error) // returns the mounts that users see
	Log     *slog.Logger
}

// Table is a node's access to the locks of the cluster.
type Table struct {
	c       Config
	warning atomic.Pointer[api.PartInfo]
}

// New returns a Table that answers other nodes through h.
func New(c Config, h interface{ Handle(string, ics.Handler) }) *Table {
	t := &Table{c: c}
	t.warning.Store(&api.PartInfo{})
	h.Handle(methodList, ics.Unary(t.serveList))
	return t
}

// File returns the content of /proc/locks: the lines of this kernel, then the other locks on shared file systems.
func (t *Table) File(ctx context.Context) ([]byte, error) {
	kernel, err := os.ReadFile(kernelFile)
	mounts, failed := t.c.Mounts()
	if err = errors.Join(err, failed); err != nil {
		return nil, err
	}
	locks, err := t.managed(ctx)
	if err != nil {
		return nil, err
	}
	others, err := t.askOthers(ctx, false)
	if err != nil {
		return nil, err
	}
	for _, theirs := range others {
		locks = append(locks, theirs...)
	}
	return appendLocks(kernel, locks, devicesOf(mounts, t.c.Shared())), nil
}

// nodeLocal returns the locks that this kernel holds on shared file systems.
func (t *Table) nodeLocal() ([]api.FileLock, error) {
	text, err := os.ReadFile(kernelFile)
	if len(text) == 0 {
		return nil, err
	}
	mounts, err := t.c.Mounts()
	return parseLocks(string(text), devicesOf(mounts, t.c.Shared())), err
}

// managed returns the locks that the daemons of this node report.
func (t *Table) managed(ctx context.Context) (all []api.FileLock, _ error) {
	for _, source := range t.c.Sources {
		some, err := source(ctx)
		if err != nil && !errno.Is(err, errno.NotFound) {
			return nil, fmt.Errorf("list the locks of node %d: %w", t.c.Peers.Self(), err)
		}
		all = append(all, some.Locks...)
	}
	return all, nil
}

func (t *Table) serveList(ctx context.Context, kernelOnly *wrapperspb.BoolValue) (*wrapperspb.BytesValue, error) {
	var managed []api.FileLock
	local, err := t.nodeLocal()
	if err == nil && !kernelOnly.GetValue() {
		managed, err = t.managed(ctx)
	}
	if err != nil {
		return nil, err
	}
	text, err := json.Marshal(slices.Concat(local, managed))
	return wrapperspb.Bytes(text), err
}

// askOthers returns the locks of the other nodes. With an error it returns those of the nodes that answered.
func (t *Table) askOthers(ctx context.Context, kernelOnly bool) (map[id.Node][]api.FileLock, error) {
	ctx, cancel := context.WithTimeout(ctx, listTime)
	defer cancel()
	nodes := slices.DeleteFunc(t.c.Peers.Nodes(), func(n id.Node) bool { return n == t.c.Peers.Self() })
	locks, errs := make([][]api.FileLock, len(nodes)), make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			var reply wrapperspb.BytesValue
			err := t.c.Peers.Call(ctx, n, methodList, wrapperspb.Bool(kernelOnly), &reply)
			if err == nil {
				err = json.Unmarshal(reply.GetValue(), &locks[i])
			}
			if err != nil && !errno.Is(err, errno.NotFound) {
				errs[i] = fmt.Errorf("list the locks of node %d: %w", n, err)
			}
		})
	}
	wg.Wait()
	byNode := map[id.Node][]api.FileLock{}
	for i, n := range nodes {
		byNode[n] = locks[i]
	}
	return byNode, errors.Join(errs...)
}
