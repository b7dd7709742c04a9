package rexec

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

func TestConnectionErrorNamesNode(t *testing.T) {
	for node, want := range map[id.Node]string{0: "while sh ran on this node;", 2: "while sh ran on node 2;"} {
		c := &caller{opts: &Options{Node: node, Argv: []string{"sh"}}}
		if err := c.connectionError(io.EOF); !strings.Contains(err.Error(), want) {
			t.Errorf("node %d: %q lacks %q", node, err, want)
		}
	}
}

// A caller that was told to wait repeats its request only while its own node has a lease.
func TestWaitingRequestPausesWhileFenced(t *testing.T) {
	const fencedPolls = 3
	var requests, polls atomic.Int32
	daemon := api.NewServer(slog.New(slog.DiscardHandler))
	daemon.Handle(api.MethodClusterStatus, api.Answers(func(context.Context, api.StatusParams) (api.ClusterStatus, error) {
		return api.ClusterStatus{Serving: polls.Add(1) > fencedPolls}, nil
	}))
	daemon.Handle(api.ExecRun, func(_ context.Context, call *api.Call) error {
		reply := api.ExecReply{Here: true}
		if requests.Add(1) == 1 {
			reply = api.ExecReply{Retry: "node 2 does not respond"}
		} else if polls.Load() <= fencedPolls {
			t.Error("the request was repeated while the node was fenced")
		}
		conn, err := call.Upgrade(reply)
		if err != nil {
			return err
		}
		return conn.Close()
	})
	socket := t.TempDir() + "/s"
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket})
	testkit.Must(t, err)
	served := make(chan error)
	go func() { served <- daemon.Serve(l) }()
	defer func() { daemon.Close(); <-served }()

	_, err = Run(t.Context(), Options{Socket: socket, Node: 2, Argv: []string{"true"}, TTY: TTYNever, Waiting: func(string) {}})
	if _, here := errors.AsType[*Here](err); !here || requests.Load() != 2 {
		t.Errorf("%d requests: %v", requests.Load(), err)
	}
}
