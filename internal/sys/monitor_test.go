package sys

import (
	"errors"
	"os"
	"strconv"
	"strings"
	"testing"

	"ssi/internal/testkit"

	"golang.org/x/sys/unix"
)

func TestCalmMonitor(t *testing.T) {
	if err := CalmMonitor(ShortSlack); errors.Is(err, unix.EPERM) {
		t.Skip("needs CAP_SYS_NICE: the kernel lets nobody else change another thread")
	} else if err != nil {
		t.Fatal(err)
	}
	slack := func(tid int) string {
		b, err := os.ReadFile("/proc/" + strconv.Itoa(tid) + "/timerslack_ns")
		testkit.Must(t, err)
		return strings.TrimSpace(string(b))
	}
	if got := slack(os.Getpid()); got == strconv.Itoa(int(ShortSlack)) {
		t.Error("the first thread sleeps longer, too")
	}
	threads, err := os.Open("/proc/self/task")
	testkit.Must(t, err)
	defer threads.Close()
	names, err := threads.Readdirnames(-1)
	testkit.Must(t, err)
	for _, name := range names[1:] {
		tid, _ := strconv.Atoi(name)
		if slack(tid) == strconv.Itoa(int(ShortSlack)) {
			return
		}
	}
	t.Errorf("none of %d threads sleeps longer", len(names))
}
