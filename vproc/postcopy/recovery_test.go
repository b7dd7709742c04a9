package postcopy

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// A transfer is a post-copy between two daemons. Until Runs, only the pages that are touched arrive.
type transfer struct {
	t              *testing.T
	source, target *node
	process        *dialog
	holder         int
}

func startSubject(t *testing.T) *dialog {
	return startDialog(t, exec.Command(testkit.Program(t, "python3"), "-Su", "testdata/subject.py"))
}

func startTransfer(t *testing.T) *transfer {
	testkit.NeedRoot(t, "it serves faults of the kernel")
	if err := sys.ServesFaults(); err != nil {
		t.Skipf("skipped: post-copy needs userfaultfd(2) for faults of the kernel: %v", err)
	}
	socket := filepath.Join(testkit.Dir(t), "pages")
	x := &transfer{t: t, source: startNode(t, socket, socket), target: startNode(t, socket+"2", socket)}
	old := startSubject(t)
	old.ask("fill()")
	x.source.ask("lend", old.cmd.Process.Pid)
	memory := fmt.Sprintf("/proc/%d/mem", old.cmd.Process.Pid)
	x.holder = childOf(os.Getpid(), func(pid int) bool {
		file, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/1", pid))
		return file == memory
	})
	if x.holder == 0 {
		t.Fatal("no process holds the memory")
	}
	old.kill()
	x.restore()
	return x
}

// childOf returns a matching child of a process, or 0.
func childOf(parent int, match func(pid int) bool) int {
	for _, pid := range must(proc.Numbers("/proc")) {
		if r, _ := proc.RelativesOf(int32(pid)); int(r.Parent) == parent && match(pid) {
			return pid
		}
	}
	return 0
}

// restore starts a process that lacks all pages.
func (x *transfer) restore() {
	x.process = startSubject(x.t)
	uffd := x.process.ask("userfaultfd()")
	x.target.ask("pull", x.process.cmd.Process.Pid, uffd)
	x.process.ask("os.close(", uffd, ")")
}

// finish waits for the end of the transfer and checks the memory.
func (x *transfer) finish() {
	x.t.Helper()
	x.awaitFreed()
	x.process.ask("check()")
	testkit.Eventually(x.t, "the userfaultfd is closed", func() bool {
		return len(servedAreas(x.process.cmd.Process.Pid)) == 0
	})
}

// awaitFreed waits until the loan has ended, which must not be by its timeout.
func (x *transfer) awaitFreed() {
	x.t.Helper()
	began := time.Now()
	x.target.awaitIdle()
	x.source.awaitIdle()
	if time.Since(began) > Patience {
		x.t.Error("the source was not told")
	}
	testkit.Eventually(x.t, "the holder has exited", func() bool {
		return must(unix.Wait4(x.holder, nil, unix.WNOHANG, nil)) == x.holder
	})
}

func (x *transfer) awaitKilled() {
	x.t.Helper()
	x.target.awaitIdle()
	x.process.say("sys.exit()")
	if err := x.process.cmd.Wait(); !strings.Contains(fmt.Sprint(err), "killed") {
		x.t.Errorf("the process ended with %v, want SIGKILL", err)
	}
}

// TestKillAfterReceive kills the target between reading a message and acting on it, and then at each step of recovery.
func TestKillAfterReceive(t *testing.T) {
	for _, c := range []struct{ name, action, then string }{
		{"fault", "write(1, 5)", ""},
		{"remove", "discard(1, 5)", ""},
		{"remap", "move(1)", ""},
		{"unmap", "regrow(1)", ""},
		{"fork", "fork()", ""},
		{"stored fork", "fork()", "keep-child"},
	} {
		t.Run(c.name, func(t *testing.T) {
			x := startTransfer(t)
			x.process.ask("move(0), write(0, 1), discard(0, 99)")
			x.target.ask("lock")
			x.process.say(c.action)
			x.target.ask("receive")
			x.target.ask(c.then)
			for requests := 1; requests <= 4; requests++ {
				x.target.restartFor(requests)
				x.target.serving.Wait()
			}
			x.target.restart()
			x.process.answer()
			x.target.ask("resume")
			x.finish()
		})
	}
}

// TestSignalByName: pkill -f also signals the rescuer, which has the daemon's command line. A stopped rescuer must not
// keep the daemon's descriptors open.
func TestSignalByName(t *testing.T) {
	for _, signal := range []unix.Signal{unix.SIGSTOP, unix.SIGKILL} {
		x := startTransfer(t)
		rescuer := 0
		testkit.Eventually(t, "the rescuer runs", func() bool {
			rescuer = childOf(x.target.cmd.Process.Pid, func(pid int) bool {
				name, _ := proc.File(pid, "comm")
				return string(name) == "ssi-rescuer\n"
			})
			return rescuer != 0
		})
		testkit.Must(t, unix.Kill(rescuer, signal))
		x.target.restart() // waits until the connection to the store is closed
		x.target.ask("resume")
		x.finish()
	}
}

// TestRandomKills kills both daemons at random moments while the process forks, remaps, unmaps and discards.
func TestRandomKills(t *testing.T) {
	x := startTransfer(t)
	kill := func(times int) {
		for range times {
			n := []*node{x.source, x.target, x.target}[rand.N(3)]
			if rand.N(4) > 0 {
				n.ask("in-use") // it has recovered
			}
			testkit.Must(t, retry.Pause(t.Context(), rand.N(10*time.Millisecond)))
			n.restart()
		}
	}
	x.process.ask("churn()")
	kill(100)
	x.target.ask("resume")
	kill(20)
	x.process.ask("None")
	x.process.answer()
	x.finish()
}

// TestJournalIsBounded: events do not make a journal grow without limit, and its replacement is complete.
func TestJournalIsBounded(t *testing.T) {
	x := startTransfer(t)
	x.process.ask("len([(move(p % AREAS), discard(0, p)) for p in range(", spareEntries, ")])")
	var size int64
	for _, path := range must(filepath.Glob("/proc/" + strconv.Itoa(x.target.cmd.Process.Pid) + "/fd/*")) {
		if name, _ := os.Readlink(path); strings.Contains(name, "ssi-pull-journal") {
			if info, err := os.Stat(path); err == nil {
				size += info.Size()
			}
		}
	}
	if size == 0 || size > 2*spareEntries*entrySize {
		t.Errorf("the journals have %d bytes", size)
	}
	x.target.restart()
	x.target.ask("resume")
	x.finish()
}

// TestRestoreAgain: a recovered pull that never ran leaves the loan to a new pull, however it ends.
func TestRestoreAgain(t *testing.T) {
	for name, end := range map[string]func(*transfer){
		"vanished": func(x *transfer) { x.process.kill(); x.target.ask("resume"); x.target.awaitIdle() },
		"complete": func(x *transfer) { x.process.ask("check()"); x.process.kill(); x.target.awaitIdle() },
		"lost":     func(x *transfer) { x.target.ask("down", 1); x.awaitKilled() },
	} {
		t.Run(name, func(t *testing.T) {
			x := startTransfer(t)
			x.target.restart()
			end(x)
			x.restore()
			x.target.ask("runs")
			x.finish()
		})
	}
}

// TestResumeIgnoresReplacedPull: the first address space may outlive the start of the second pull.
func TestResumeIgnoresReplacedPull(t *testing.T) {
	x := startTransfer(t)
	x.target.restart()
	first := x.process
	first.ask("check()")
	x.restore()
	x.target.restart()
	x.target.ask("resume")
	first.kill()
	x.finish()
}

// TestExitWhileDaemonsAreDown: the next daemon returns the loan of a process that ran.
func TestExitWhileDaemonsAreDown(t *testing.T) {
	x := startTransfer(t)
	x.source.kill()
	x.target.ask("runs")
	x.process.kill()
	x.target.restart()
	x.target.ask("resume") // drops the space
	x.target.restart()
	x.source.restart()
	x.awaitFreed()
}

// TestUnclaimedLoan: a recovered loan that the target never returns is freed.
func TestUnclaimedLoan(t *testing.T) {
	testkit.Long(t, "it waits for the loan's timeout")
	x := startTransfer(t)
	x.target.kill()
	x.process.kill()
	x.target.restart()
	x.source.restart()
	x.source.awaitIdle()
	x.awaitFreed()
}

// TestUnknownState: a process is killed if its pages or the record of them are lost.
func TestUnknownState(t *testing.T) {
	for name, lose := range map[string]func(*transfer){
		"older daemon": func(x *transfer) { x.target.ask("lock"); x.target.ask("store-as-e6d5524d") },
		"holder killed": func(x *transfer) {
			check(unix.Kill(x.holder, unix.SIGKILL))
			check(unix.Waitid(unix.P_PID, x.holder, nil, unix.WEXITED|unix.WNOWAIT, nil))
		},
	} {
		t.Run(name, func(t *testing.T) {
			x := startTransfer(t)
			lose(x)
			x.target.restart()
			x.target.ask("resume")
			x.awaitKilled()
			x.awaitFreed()
		})
	}
}
