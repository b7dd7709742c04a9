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
	kinds []Kind
	heard func(k Kind, data []byte)
}

func (l *listener) Write(frame []byte) (int, error) {
	l.kinds = append(l.kinds, Kind(frame[0]))
	l.heard(Kind(frame[0]), frame[HeadSize:])
	return len(frame), nil
}

func (*listener) SetReadDeadline(time.Time) error { return nil }

// A caller leaves the outputs that are held to another process, with all that follows the end of the command. If the
// end of an output came before that, its reader would wait for ever.
func TestOutputEOFFollowsExit(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	r, w, err := os.Pipe()
	testkit.Must(t, err)
	defer r.Close()
	c := new(commandRunner).newCommand(0, &Request{})
	c.io.Err, c.p = r, newProcess(0, nil)
	close(c.leader)
	l := &listener{heard: func(k Kind, data []byte) {
		switch {
		case k == KindClosed && len(data) == 1:
			_ = w.Close()
		case k == KindUsage: // a slow network, for which the pump need not wait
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
	if want := []Kind{KindClosed, KindUsage, KindExit, KindStderr, KindClosed}; !slices.Equal(l.kinds, want) {
		t.Errorf("frames %v, want %v", l.kinds, want)
	}
}
