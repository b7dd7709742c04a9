package procfs

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"ssi/internal/testkit"
)

// The start time of a remote process counts from the boot of the reader's time namespace, whatever the kernel has
// cached for other readers.
func TestViewClocks(t *testing.T) {
	remotePIDs(t)
	testkit.Program(t, "unshare")
	pid := ask(t, "remote", "start", "sleep", "100006").Remote.PID
	defer killThere(t, pid)
	for _, name := range []string{file(pid, "stat"), file(pid, fmt.Sprintf("task/%d/stat", pid)),
		fmt.Sprintf("/proc/.cluster/node2/proc/%d/stat", pid)} {
		start := statField([]byte(output(t, "cat", name)), statStart)
		for _, seconds := range []int64{864000, 0, 7, 864000, 0} {
			args := []string{"cat", name}
			if seconds != 0 {
				args = append([]string{"unshare", "-T", "--boottime", strconv.FormatInt(seconds, 10)}, args...)
			}
			if got := statField([]byte(output(t, args[0], args[1:]...)), statStart); got != start+seconds*tick {
				t.Errorf("%s with an offset of %d s: start %d, want %d", name, seconds, got, start+seconds*tick)
			}
		}
	}
	age := output(t, "unshare", "-T", "--boottime", "864000", "ps", "-o", "etimes=", strconv.Itoa(pid))
	if n, err := strconv.Atoi(strings.TrimSpace(age)); err != nil || n > 3600 {
		t.Errorf("ps shows an age of %q seconds", age)
	}
	within(t, time.Minute, func() error { // the kernel caches the file again when the namespaces have ended
		before := reads(t)
		output(t, "sh", "-c", "for i in $(seq 200); do read line <$0; done", file(pid, "stat"))
		if n := reads(t) - before; n > 100 {
			return fmt.Errorf("%d requests for 200 reads", n)
		}
		return nil
	})
}

// A process that is older than this node's boot has its true age in a namespace that has booted earlier.
func TestShiftBeforeBoot(t *testing.T) {
	there := line(5, "x", statNumbers(1, 0, 0, -1, 1, 300)...)
	for offset, want := range map[int64]int64{5000: 4300, 700: 0, -5000: 0} {
		o := object{content: rewriteStat(there, -1000), early: beforeBoot(there, -1000)}
		if o.shift(offset); statField(o.content, statStart) != want {
			t.Errorf("offset %d: %s, want a start of %d", offset, o.content, want)
		}
	}
}

// A shifted file keeps its ID while it is in use, and unused ones are dropped.
func TestShiftedIDs(t *testing.T) {
	var c clocks
	stat := processID(2, 70000).remote(fileStat, 0)
	used, unused := c.idOf(shifted{stat, -1}), c.idOf(shifted{stat, -2})
	for offset := range int64(2 * maxShifted) {
		if c.idOf(shifted{stat, offset}) == used || c.unshifted(used) != stat {
			t.Fatalf("the file has lost its ID after %d others", offset)
		}
	}
	if _, ok := c.find(unused); ok {
		t.Error("an unused file is still known")
	}
}
