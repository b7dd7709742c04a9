package procfs

import (
	"context"
	"encoding/binary"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/fuse"
	"ssi/internal/testkit"
)

// Reads that hang use only their own user's share.
func TestFetchShares(t *testing.T) {
	f, err := NewFetcher("/proc")
	testkit.Must(t, err)
	testkit.CheckShareSize(t, 64, func(uid uint32) func() {
		if f.slots.Acquire(testkit.Canceled(), uid) == nil {
			return func() { f.slots.Release(uid) }
		}
		req := &FetchRequest{Caller: &Caller{Uid: uid}, Pid: 1, Path: "statm"}
		if _, err := f.Fetch(testkit.Canceled(), req); !errno.Is(err, errno.Full) {
			t.Errorf("user %d, one read too many: %v", uid, err)
		}
		return nil
	})
	testkit.Must(t, f.Close())
}

func TestWaitingReadShares(t *testing.T) {
	checkRequestShares(t, 64, func(tr *tree, r *fuse.Request) {
		tr.wait(r, func(ctx context.Context) { <-ctx.Done() })
	})
}

func TestOutageWaitShares(t *testing.T) {
	checkRequestShares(t, 256, (*tree).postpone)
}

// checkRequestShares sends FUSE requests of several users to a fenced node. hold must either keep a request waiting
// until the tree's context ends, or refuse it with EAGAIN before it returns.
func checkRequestShares(t *testing.T, least int, hold func(*tree, *fuse.Request)) {
	t.Helper()
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	testkit.Must(t, err)
	kernel := os.NewFile(uintptr(ends[0]), "kernel")
	defer kernel.Close()
	conn, err := fuse.Adopt(os.NewFile(uintptr(ends[1]), "fuse"), fuse.Terms{})
	testkit.Must(t, err)
	procDir, err := os.Open("/proc")
	testkit.Must(t, err)
	defer procDir.Close()

	serving, stop := context.WithCancel(t.Context())
	requests, served := make(chan *fuse.Request), make(chan error)
	go func() { served <- conn.ServeUntil(serving, func(r *fuse.Request) { requests <- r }) }()
	defer func() { stop(); testkit.Must(t, testkit.Receive(t, "the end of the server", served)) }()

	ctx, cancel := context.WithCancel(serving)
	tr := newTree(ctx, conn, &Table{fenced: true}, nil, procDir, nil)
	tr.fresh = &refresher{}
	nextReply := func() (e unix.Errno, ok bool) {
		var out [16]byte // struct fuse_out_header
		_, _, err := unix.Recvfrom(ends[0], out[:], unix.MSG_DONTWAIT)
		return unix.Errno(-int32(binary.NativeEndian.Uint32(out[4:]))), err == nil
	}
	releaseAll := func() {
		cancel()
		tr.wg.Wait()
		for more := true; more; {
			_, more = nextReply()
		}
		tr.ctx, cancel = context.WithCancel(serving)
	}
	unique := uint32(0)
	testkit.CheckShareSize(t, least, func(uid uint32) func() {
		unique++
		in := [10]uint32{0: 40, 1: uint32(fuse.Readlink), 2: unique, 6: uid, 8: uint32(os.Getpid())} // struct fuse_in_header
		testkit.Must(t, binary.Write(kernel, binary.NativeEndian, in))
		hold(tr, testkit.Receive(t, "a request", requests))
		e, refused := nextReply()
		if !refused {
			return releaseAll
		}
		if e != unix.EAGAIN {
			t.Errorf("user %d, one request too many: %v", uid, e)
		}
		return nil
	})
}
