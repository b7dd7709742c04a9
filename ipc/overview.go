// Package ipc lists the interprocess communication objects of all nodes. Its subpackages implement IPC itself, as
// subsystems of the iod daemon:
//
//	sysv     System V keys, semaphores and message queues
//	mqueue   POSIX message queues
//	shm      System V shared memory segments
//	devshm   files in /dev/shm
//	dsm      the pages of shm and devshm, using the protocol of package coherence
//	relay    socket and pipe relays between two nodes
//	names    lookup of the node that owns a name
//
// All of them leave node-local operations to the kernel. The kernel of an object's home node validates remote
// operations.
//
// This package has no state or goroutines of its own. A node must answer within askTime. The package must never reveal
// more than the subsystems show to every user.
package ipc

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cluster/iod"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
)

const (
	methodDescribe = "ssi.ipc.Node/Describe" // Empty → BytesValue: api.NodeIPC as JSON
	askTime        = 2 * time.Second
)

// Register serves api.MethodIPC.
func Register(h *iod.Host) {
	h.Transport.Handle(methodDescribe, func(ctx context.Context, _ []byte) (proto.Message, error) {
		own, err := describe(ctx, h.Self)
		if err != nil {
			return nil, err
		}
		text, err := json.Marshal(own)
		return wrapperspb.Bytes(text), err
	})
	h.API.Handle(api.MethodIPC, api.Answers(func(ctx context.Context, _ struct{}) (api.IPC, error) {
		return gather(ctx, h)
	}))
}

// describe asks the parts of this node.
func describe(ctx context.Context, self id.Node) (api.NodeIPC, error) {
	var (
		sysv    api.SysVObjects
		queues  api.Queues
		files   api.ShmFiles
		pages   api.PagesReply
		sockets api.SocketsReply
	)
	ask := func(method string, result any) error {
		if err := api.Ask(ctx, keeper.IODSocket, method, struct{}{}, result); !errno.Is(err, errno.NotFound) {
			return err
		}
		return nil // that part is missing
	}
	err := cmp.Or(ask(api.MethodSysV, &sysv), ask(api.MethodQueues, &queues), ask(api.MethodShmFiles, &files),
		ask(api.MethodPages, &pages), ask(api.MethodSockets, &sockets))
	return api.NodeIPC{Node: self, SysV: sysv.Objects, Queues: queues.Queues, Files: files.Files,
		Memory: pages.Objects, Sockets: sockets.Sockets}, err
}

func gather(ctx context.Context, h *iod.Host) (all api.IPC, _ error) {
	own, err := describe(ctx, h.Self)
	if err != nil {
		return all, err
	}
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	others, err := iod.All(h, func(n id.Node) (theirs api.NodeIPC, _ error) {
		var text wrapperspb.BytesValue
		if err := h.Call(ctx, n, methodDescribe, &emptypb.Empty{}, &text); err != nil {
			return theirs, errno.New(errno.KindOf(err), "", n, "omitted from the list: %w", err)
		}
		err := json.Unmarshal(text.GetValue(), &theirs)
		return theirs, err
	})
	if err != nil {
		all.Errors = strings.Split(err.Error(), "\n")
	}
	all.Nodes = slices.AppendSeq([]api.NodeIPC{own}, maps.Values(others))
	slices.SortFunc(all.Nodes, func(a, b api.NodeIPC) int { return cmp.Compare(a.Node, b.Node) })
	return all, nil
}
