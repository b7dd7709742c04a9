package cfstest_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	. "ssi/cfs/cfstest"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// watcher is an inotify(7) group.
type watcher struct {
	t     *testing.T
	f     *os.File
	fd    int
	names map[int32]string
}

func watch(t *testing.T, root string, paths ...string) *watcher {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	testkit.Must(t, err)
	w := &watcher{t, os.NewFile(uintptr(fd), "inotify"), fd, map[int32]string{}}
	t.Cleanup(func() { w.f.Close() })
	for _, path := range paths {
		wd, err := unix.InotifyAddWatch(fd, filepath.Join(root, path),
			unix.IN_ALL_EVENTS&^(unix.IN_OPEN|unix.IN_ACCESS|unix.IN_CLOSE_NOWRITE))
		testkit.Must(t, err)
		w.names[int32(wd)] = path
	}
	return w
}

// until is the events before one about a name; of equal ones in a row the first.
func (w *watcher) until(last string) (events []string) {
	testkit.Must(w.t, w.f.SetReadDeadline(time.Now().Add(testkit.Patience)))
	buf, cookies := make([]byte, 64<<10), map[uint32]int{0: 0}
	for {
		n, err := w.f.Read(buf)
		if err != nil {
			w.t.Fatalf("%v, after %q", err, events)
		}
		for b := buf[:n]; len(b) > 0; {
			u32 := func(i int) uint32 { return binary.NativeEndian.Uint32(b[4*i:]) }
			name := strings.TrimRight(string(b[16:16+u32(3)]), "\x00")
			if name == last {
				return slices.Compact(events)
			}
			if _, ok := cookies[u32(2)]; !ok {
				cookies[u32(2)] = len(cookies)
			}
			events = append(events, fmt.Sprintf("%s/%s %#x %d", w.names[int32(u32(0))], name, u32(1), cookies[u32(2)]))
			b = b[16+u32(3):]
		}
	}
}

// Who watches on one node is told of the changes of another one as of local ones, and no file is the worse for it.
func TestEvents(t *testing.T) {
	c := Start(t, Options{})
	const before = "mkdir -p w/sub other unseen; echo >w/old; echo >other/self; echo >other/log; echo >unseen/in"
	for i, script := range []string{
		"echo a >w/new; echo b >>w/old; chmod 600 w/new; truncate -s 1 w/old; touch w/sub",
		"mkdir w/dir; ln -s x w/link; mkfifo w/fifo; rmdir w/dir; rm w/link w/old",
		"echo a >w/tmp; mv w/tmp w/old; mv w/sub w/moved; mv w/old unseen/; mv unseen/in w/",
		"echo a >>other/log; chmod 600 other/log; mv other/log other/log.1",
		"rm other/self",
		"echo new >other/tmp; mv other/tmp other/self",
	} {
		var events [2][]string
		var trees [2]string
		for j, roots := range [][2]string{{t.TempDir()}, {c.Dir(1), c.Dir(2)}} {
			if roots[1] == "" {
				roots[1] = roots[0]
			}
			here, there := fmt.Sprint(roots[0], "/", i), fmt.Sprint(roots[1], "/", i)
			run := func(dir, script string) string {
				out, err := exec.Command("sh", "-ec", "mkdir -p $0; cd $0; "+script, dir).CombinedOutput()
				if err != nil {
					t.Fatalf("%s: %v: %s", script, err, out)
				}
				return string(out)
			}
			run(there, "mkdir sign")
			sign := watch(t, here, "sign")
			run(there, before+"; mkdir sign/ready")
			sign.until("ready") // or its events might still come
			w := watch(t, here, "w", "other/self", "other/log", "sign")
			run(there, script+"; mkdir sign/done")
			events[j] = w.until("done")
			trees[j] = run(here, "find . -printf '%p %y %m %n\n' | sort; grep -r -D skip . . | sort")
			c.Alive()
		}
		if !slices.Equal(events[0], events[1]) || len(events[0]) == 0 {
			t.Errorf("%s:\n%q, want\n%q", script, events[1], events[0])
		}
		if trees[0] != trees[1] {
			t.Errorf("%s: the watcher's node has\n%s, want\n%s", script, trees[1], trees[0])
		}
	}
}

// After a flush on both nodes, an existing watch has the events of all earlier changes, and a new watch gets none.
func TestFlushEvents(t *testing.T) {
	c := startCounted(t, Options{})
	flush := func() {
		for _, node := range []int{2, 1} {
			if _, err := unix.Getxattr(c.Dir(node), sys.CFSFlushEvents, nil); !errors.Is(err, unix.ENODATA) {
				t.Fatalf("flush on node %d: %v", node, err)
			}
		}
	}
	for i := range 20 {
		dir := fmt.Sprint("/", i)
		testkit.Must(t, os.Mkdir(c.Dir(1)+dir, 0o755))
		testkit.Must(t, os.Mkdir(c.Dir(2)+dir+"/early", 0o755))
		flush()
		w := watch(t, c.Dir(1), dir)
		testkit.Must(t, os.Mkdir(c.Dir(2)+dir+"/late", 0o755))
		flush()
		if n, err := unix.IoctlGetInt(w.fd, unix.TIOCINQ); err != nil || n == 0 {
			t.Fatalf("the flush has not delivered the event: %v", err)
		}
		if events := w.until("late"); len(events) > 0 {
			t.Fatalf("the new watch has got %q", events)
		}
	}
}

// The same by fanotify(7). It merges the events of a name, so only their kinds are compared.
func TestFanotify(t *testing.T) {
	c := Start(t, Options{Twin: true})
	var kinds [2]map[string]uint64
	for i, roots := range [][2]string{{c.Twin, c.Twin}, {c.Dir(1), c.Dir(2)}} {
		fd, err := unix.FanotifyInit(unix.FAN_REPORT_DFID_NAME|unix.FAN_CLOEXEC|unix.FAN_NONBLOCK, 0)
		if err != nil {
			t.Skipf("skipped: fanotify_init: %v", err)
		}
		group := os.NewFile(uintptr(fd), "fanotify")
		defer group.Close()
		testkit.Must(t, unix.FanotifyMark(fd, unix.FAN_MARK_ADD, unix.FAN_CREATE|unix.FAN_DELETE|unix.FAN_MOVE|
			unix.FAN_MODIFY|unix.FAN_ATTRIB|unix.FAN_CLOSE_WRITE|unix.FAN_ONDIR|unix.FAN_EVENT_ON_CHILD,
			unix.AT_FDCWD, roots[0]))
		const script = "echo a >a; echo b >b; chmod 600 b; mv a c; rm c; mkdir d; rmdir d; mkdir done"
		if out, err := c.Command(roots[1], script).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		kinds[i] = map[string]uint64{}
		testkit.Must(t, group.SetReadDeadline(time.Now().Add(testkit.Patience)))
		for buf := make([]byte, 64<<10); kinds[i]["done"] == 0; {
			n, err := group.Read(buf)
			if err != nil {
				t.Fatalf("%v, after %x", err, kinds[i])
			}
			for b := buf[:n]; len(b) > 0; b = b[binary.NativeEndian.Uint32(b):] {
				handle := b[unix.FAN_EVENT_METADATA_LEN+12:] // after the head of the record, and the fsid
				name := unix.ByteSliceToString(handle[8+binary.NativeEndian.Uint32(handle):])
				kinds[i][name] |= binary.NativeEndian.Uint64(b[8:])
			}
		}
	}
	if !maps.Equal(kinds[0], kinds[1]) {
		t.Errorf("%x, want %x", kinds[1], kinds[0])
	}
}
