package cfsd

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// oneFileKeeper returns a client of a PID 1 that stores a single file.
func oneFileKeeper(t *testing.T) *keeper.Client {
	t.Helper()
	ours, theirs, err := sys.SocketPair(unix.SOCK_SEQPACKET, "keeper")
	testkit.Must(t, err)
	conn := ours.(*net.UnixConn)
	keep, err := keeper.New(theirs, slog.Default(), nil)
	testkit.Must(t, err)
	var wg sync.WaitGroup
	t.Cleanup(func() { _, _ = keep.Close(), conn.Close(); wg.Wait() })
	wg.Go(func() {
		var kept []*os.File
		defer func() { keeper.CloseAll(kept) }()
		for {
			switch n, files, err := keeper.Receive(conn, make([]byte, keeper.MaxPacket)); {
			case err != nil || n == 0:
				return
			case len(files) > 0:
				keeper.CloseAll(kept)
				kept = files
				_, _ = conn.Write(keeper.Answer(keeper.Done))
			case kept == nil:
				_, _ = conn.Write(keeper.Answer(keeper.NotKept))
			default:
				_, _, _ = conn.WriteMsgUnix(keeper.Answer(keeper.Done), unix.UnixRights(int(kept[0].Fd())), nil)
			}
		}
	})
	return keep
}

// The sync listener survives any restart, except into the previous release, which passes each set to hangUp.
func TestSyncListenerAcrossRestarts(t *testing.T) {
	testkit.NeedRoot(t, "it mounts")
	keep, dir, d := oneFileKeeper(t), t.TempDir(), &daemon{}
	defer func() { d.listeners.dropNamed(syncListener); Detach(dir) }()
	restart := func(take func(*daemon, []*os.File)) {
		shelf, err := keeper.NewShelf()
		testkit.Must(t, err)
		next := &daemon{log: slog.Default(), shelf: shelf}
		testkit.Must(t, keep.Replace("shelf", shelf, func(set []*os.File) { take(next, set) }))
		d.listeners.dropNamed(syncListener) // stands for the exit of the process
		d = next
	}
	first := -1 // the mount of the first daemon
	defer func() { _ = unix.Close(first) }()
	for range 3 {
		restart((*daemon).inherit)
		l, err := d.openSyncListener(dir)
		testkit.Must(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		served := make(chan error, 1)
		go func() { served <- l.Serve(ctx, func(context.Context) {}) }()
		if first < 0 {
			first, err = unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0)
		}
		err = errors.Join(err, unix.Fstatfs(first, &unix.Statfs_t{}))
		cancel()
		testkit.Must(t, errors.Join(err, <-served, l.Close()))
	}
	restart(func(_ *daemon, set []*os.File) { hangUp(set) })
	if err := unix.Fstatfs(first, &unix.Statfs_t{}); !errors.Is(err, unix.ENOTCONN) {
		t.Errorf("statfs after a downgrade returned %v, want ENOTCONN", err)
	}
}
