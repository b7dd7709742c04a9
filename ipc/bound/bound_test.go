package bound

import (
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/special"
	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/ipc/relay"
)

func TestCallerOf(t *testing.T) {
	socket := func(kind int, connected bool) int {
		fd, err := unix.Socket(unix.AF_UNIX, kind, 0)
		pair, pairErr := unix.Socketpair(unix.AF_UNIX, kind, 0)
		testkit.Must(t, errors.Join(err, pairErr))
		t.Cleanup(func() { _, _, _ = unix.Close(fd), unix.Close(pair[0]), unix.Close(pair[1]) })
		if connected {
			return pair[0]
		}
		return fd
	}
	const stream, datagram = unix.SOCK_STREAM, unix.SOCK_DGRAM
	timed := socket(stream, false)
	testkit.Must(t, unix.SetsockoptTimeval(timed, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &unix.Timeval{Sec: 1}))
	for fd, want := range map[int]caller{
		timed:                                    {kind: stream, blocks: true, patience: time.Second},
		socket(stream|unix.SOCK_NONBLOCK, false): {kind: stream},
		socket(stream, true):                     {kind: stream, blocks: true, refused: true},
		socket(datagram, true):                   {kind: datagram, blocks: true},
		-1:                                       {kind: stream, unknown: true},
	} {
		got, err := callerOf(special.Use{TID: os.Getpid(), Arg: fd})
		want.cookie = relay.Cookie(fd)
		if want.who = got.who; err != nil || !reflect.DeepEqual(got, want) || got.who.PID != os.Getpid() {
			t.Errorf("got %+v, %v; want %+v", got, err, want)
		}
	}
}

func TestProxyShares(t *testing.T) {
	s, n := &sockets{ctx: t.Context(), proxies: map[special.File]*proxy{}}, 0
	testkit.CheckShareSize(t, 1024, func(uid uint32) func() {
		n++
		p, err := s.proxyFor(relay.Call{Address: fmt.Append(nil, n), Who: sys.Identity{UID: uid, EUID: uid}})
		if err != nil {
			return nil
		}
		return p.close
	})
}

func TestAwaitAttempts(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // so it checks only once
	// Thread 0 does not exist, so its call is always "".
	for name, c := range map[string]struct {
		attempt
		waits bool
	}{
		"busy":       {attempt{busy: true}, true},
		"dialed":     {attempt{setup: &relay.Setup{Node: 2}}, true},
		"not dialed": {attempt{setup: &relay.Setup{}}, false},
		"returned":   {attempt{Call: "connect", since: time.Now().Add(-time.Millisecond)}, false},
	} {
		s := &sockets{attempts: attempts{byFile: map[special.File][]*attempt{"file": {&c.attempt}}}}
		if err := s.awaitAttempts(ctx, "file"); (err != nil) != c.waits {
			t.Errorf("%s: got %v; want waiting to be %v", name, err, c.waits)
		}
	}
}
