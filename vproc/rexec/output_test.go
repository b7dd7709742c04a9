package rexec

import (
	"os"
	"runtime"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// listener is a link that notes the kinds of the frames, and has heard act on each.
type listener struct {
	link
	kinds []kind
	heard func(k kind, data []byte)
}

func (l *listener) Write(frame []byte) (int, error) {
	l.kinds = append(l.kinds, kind(frame[0]))
	l.heard(kind(frame[0]), frame[headSize:])
	return len(frame), nil
}

func (*listener) SetReadDeadline(time.Time) error { return nil }

// A caller leaves the outputs that are held to another process, with all that follows the end of the command. If the
// end of an output came before that, its reader would wait for ever.
func TestEndOfAnOutputFollowsThatOfTheCommand(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	r, w, err := os.Pipe()
	testkit.Must(t, err)
	defer r.Close()
	c := new(commandRunner).newCommand(0, &request{})
	c.f.err, c.p = r, newProcess(0, nil)
	close(c.leader)
	l := &listener{heard: func(k kind, data []byte) {
		switch {
		case k == kindClosed && len(data) == 1:
			_ = w.Close()
		case k == kindUsed: // a slow network, for which the pump need not wait
			c.wmu.Unlock()
			for range 100 {
				runtime.Gosched()
			}
			c.wmu.Lock()
		}
	}}
	c.conn = l
	c.f.start(&c.others, 0)
	c.p.happened(unix.WaitStatus(0))
	c.watch()
	c.f.wait()
	if want := []kind{kindClosed, kindUsed, kindExit, kindStderr, kindClosed}; !slices.Equal(l.kinds, want) {
		t.Errorf("frames %v, want %v", l.kinds, want)
	}
}
