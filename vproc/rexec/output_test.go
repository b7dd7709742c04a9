package rexec

import (
	"os"
	"runtime"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
	"ssi/vproc/rexec/protocol"
)

// listener is a link that records the kind of each frame and passes the frame to heard.
type listener struct {
	link
	kinds []protocol.Kind
	heard func(k protocol.Kind, data []byte)
}

func (l *listener) Write(frame []byte) (int, error) {
	l.kinds = append(l.kinds, protocol.Kind(frame[0]))
	l.heard(protocol.Kind(frame[0]), frame[protocol.HeadSize:])
	return len(frame), nil
}

func (*listener) SetReadDeadline(time.Time) error { return nil }

// An output forwarder receives only the frames after the exit. If the EOF of a held output came earlier, its reader
// would wait forever.
func TestOutputEOFFollowsExit(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	r, w, err := os.Pipe()
	testkit.Must(t, err)
	defer r.Close()
	c := (&commandRunner{daemonEnv: &daemonEnv{}}).newCommand(0, &protocol.Request{})
	c.io.Err, c.p = r, newProcess(0, nil)
	close(c.leader)
	l := &listener{heard: func(k protocol.Kind, data []byte) {
		switch {
		case k == protocol.KindClosed && len(data) == 1:
			_ = w.Close()
		case k == protocol.KindUsage: // a slow network, for which the pump need not wait
			c.wmu.Unlock()
			for range 100 {
				runtime.Gosched()
			}
			c.wmu.Lock()
		}
	}}
	c.conn = l
	c.io.Start(&c.others, 0)
	c.p.post(unix.WaitStatus(0))
	c.watch()
	c.io.Wait()
	if want := []protocol.Kind{protocol.KindClosed, protocol.KindUsage, protocol.KindExit, protocol.KindStderr, protocol.KindClosed}; !slices.Equal(l.kinds, want) {
		t.Errorf("frames %v, want %v", l.kinds, want)
	}
}
