package devfs

import (
	"context"
	"encoding/binary"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/testkit"
)

// Requests that wait for a device use only their own user's share.
func TestRequestShares(t *testing.T) {
	kernel, device := testkit.Pair(t, syscall.SOCK_SEQPACKET)
	conn, err := fuse.Adopt(device, fuse.Terms{})
	testkit.Must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	d := &Devices{ctx: ctx}

	const waiting = ^unix.Errno(0) // in place of a reply: the request has reached its handler
	results, finish, served := make(chan unix.Errno, 1), make(chan struct{}), make(chan error)
	go func() {
		served <- d.serve(ctx, &channel{conn: conn}, func(*channel, *fuse.Request) error {
			results <- waiting
			<-finish
			return nil
		})
	}()
	d.wg.Go(func() {
		var out [4]int32 // struct fuse_out_header
		for binary.Read(kernel, binary.NativeEndian, &out) == nil {
			results <- unix.Errno(-out[1])
		}
	})
	defer func() {
		cancel()
		close(finish)
		testkit.Must(t, testkit.Receive(t, "the end of the server", served))
		testkit.Must(t, kernel.Close())
		d.wg.Wait()
	}()

	held := uint32(0)
	release := func() {
		finish <- struct{}{}
		testkit.Receive(t, "a reply", results)
		if held--; held == 0 { // a request is refunded after its reply
			testkit.Eventually(t, "all requests are refunded", func() bool { return d.requests.Taken() == 0 })
		}
	}
	testkit.CheckShareSize(t, 1024, func(uid uint32) func() {
		in := [10]uint32{0: 40, 1: uint32(fuse.Readlink), 2: held + 1, 6: uid} // struct fuse_in_header
		testkit.Must(t, binary.Write(kernel, binary.NativeEndian, in))
		if e := testkit.Receive(t, "a request waits or is refused", results); e != waiting {
			if e != unix.EAGAIN {
				t.Errorf("user %d, one request too many: %v", uid, e)
			}
			return nil
		}
		held++
		return release
	})
}
