package ipc_test

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// asksPages prints the shared memory status of a node's iod.
const asksPages = `/usr/bin/python3 -Sc 'import _socket as s
c = s.socket(s.AF_UNIX); c.connect("/run/ssi/iod.sock"); c.send(b"{\"method\":\"` + api.MethodPages + `\"}\0")
print(c.recv(1 << 20)[:-1].decode())'`

func startSharing(t *testing.T, n int) *harness.Cluster {
	if err := sys.ServesFaults(); err != nil {
		t.Skipf("skipped: shared memory needs userfaultfd(2) for faults of the kernel: %v", err)
	}
	return harness.StartOneRoot(t, n, "shared.c")
}

// TestSharedMemory: processes on all nodes see the same memory, and get SIGBUS for lost pages.
func TestSharedMemory(t *testing.T) {
	t.Parallel()
	c := startSharing(t, 3)
	for _, part := range []struct {
		name string
		run  func(*harness.Cluster)
	}{
		{"as on Linux", sharedAsOnLinux}, {"coherent", sharedCoherent}, {"futexes", sharedFutexes},
		{"native again", sharedNativeAgain}, {"bad input", sharedBadInput}, {"moves", sharedMoves},
		{"exclusive", sharedExclusive}, {"unusual calls", sharedUnusualCalls}, {"a silent node", sharedSilentNode},
		{"a late service", sharedLateService}, {"roles die", sharedRolesDie}, {"a node dies", sharedNodeDies},
	} {
		t.Run(part.name, func(t *testing.T) { part.run(c.For(t)) })
	}
}

// segment creates a System V shared memory segment on node n.
func segment(c *harness.Cluster, n id.Node, size int64) string {
	c.T.Helper()
	return c.Script(n, fmt.Sprint("/srv/shared make ", size))
}

// pages returns node n's status of a segment, or the zero value if the segment is native there.
func pages(c *harness.Cluster, n id.Node, segment string) (m api.SharedMemory) {
	c.T.Helper()
	var answer struct{ Parameters api.PagesReply }
	testkit.Must(c.T, json.Unmarshal([]byte(c.Script(n, asksPages)), &answer))
	for _, o := range answer.Parameters.Objects {
		if o.Object == "sysv/"+segment {
			m = o
		}
	}
	return m
}

// holds starts testdata/shared.c on a segment. It runs steps now, and later when goOn is called.
func holds(c *harness.Cluster, n id.Node, name, segment, steps, later string) (goOn func() string) {
	c.T.Helper()
	c.StartJob(n, name, fmt.Sprintf("mkfifo /run/%s.in; /srv/shared %s %s say ready line %s <>/run/%[1]s.in", name, segment, steps, later))
	c.WaitOutput(n, "cat /run/"+name, "ready\n")
	return func() string {
		c.T.Helper()
		c.Must(n, "sh", "-c", "echo >/run/"+name+".in")
		_, said, _ := strings.Cut(c.WaitJob(n, name), "ready")
		return strings.Join(strings.Fields(said), " ")
	}
}

func sharedAsOnLinux(c *harness.Cluster) {
	plain := filepath.Join(c.T.TempDir(), "shared")
	want, err := exec.Command("unshare", "--ipc", "sh", "-ec", `gcc -pthread -w testdata/shared.c -o $0; exec 3<$0
`+strings.Join(harness.Nobody(), " ")+` sh -c '/dev/fd/3 $(/dev/fd/3 make 12000) calls'`, plain).CombinedOutput()
	if err != nil || !strings.HasSuffix(string(want), "at last: EINVAL\n") {
		c.T.Fatalf("on plain Linux: %v\n%s", err, want)
	}
	for _, home := range []string{"1", "2"} {
		got := c.RunLogin(1, "", append(harness.Nobody(), "sh", "-c", "/srv/shared $(onnode "+home+" /srv/shared make 12000) calls")...)
		c.ExpectEqual("a segment of node "+home, got.Stdout+got.Stderr, string(want))
	}
}

func sharedCoherent(c *harness.Cluster) {
	// No addition is lost and no node starves, whether its processes came before the others, are children, or have
	// moved their mappings.
	c.Expect(harness.Nobody(), harness.SharedPrelude+`i=$($S make 65536); run $S $i attach fork 1 say here add 0 1 await 0 5 racers 5 race 8192 20
read x <&4; read x <&4
a 2 attach move fork 1 add 0 1 await 0 5 racers 5 race 8192 20; a 3 attach add 0 1 await 0 5 racers 5 race 8192 20; all; end
on 3 attach get 8192 get 8200 | uniq | wc -l
for n in 1 2 3; do a $n attach forks 64 20 straddle 50; done; all; on 2 attach get 64; ipcrm -m $i`, "^status 0\n1\n120\n$")
	// Accesses by the kernel also wait for pages. A read-only attachment sees writes and cannot write.
	c.Expect(harness.Nobody(), harness.SharedPrelude+`i=$($S make 65536); run $S $i readonly say here await 16384 7 get 16384; read x <&4
a 3 readonly await 16384 7 put 16384 1; on 3 attach put 4096 7; on 2 attach copy 4096 16384; all; end; ipcrm -m $i`,
		"^SIGSEGV\n7\nstatus 0\n$")
	// A process in its own PID namespace also shares the memory.
	c.Expect(nil, harness.SharedPrelude+`i=$($S make 4096); run onnode 2 $S $i attach put 0 1 say here line get 0; read x <&4
unshare -pf $S $i attach add 0 1 detach; ask; end; ipcrm -m $i`, "^2\nstatus 0\n$")
	// Transfer more pages than a link carries at once, including back to the home node.
	c.Expect(nil, harness.SharedPrelude+`i=$($S make 4194304); on 2 attach fill 1; on 3 attach check 1 fill 2; on 1 attach check 2; ipcrm -m $i`, "^$")
}

func sharedFutexes(c *harness.Cluster) {
	c.Expect(harness.Nobody(), harness.SharedPrelude+`i=$($S make 8192); on 1 attach init 4
a 1 attach barrier 10 lock 20 turns 0 2 10; a 2 attach barrier 10 lock 20 turns 1 2 10; a 3 attach fork 1 barrier 10 lock 20
all; on 1 attach get 4096; ipcrm -m $i`, "^80\n$")

	// Waiters on two nodes do not contend for their page, and a third node wakes them.
	i := segment(c, 1, 4096)
	c.StartJob(1, "idle", "/srv/shared "+i+" attach init 1 put 0 1 wait 0 say woken")
	c.StartJob(2, "idle", "/srv/shared "+i+" attach await 0 1 wait 1 say woken")
	for _, n := range []id.Node{2, 1} {
		testkit.Eventually(c.T, "the waiter sleeps, and no page is handed over", func() bool {
			m := pages(c, n, i)
			return len(m.PIDs) == 1 && m.Handovers == 0 && m.Pages == 1 &&
				strings.Contains(c.Must(n, "cat", fmt.Sprintf("/proc/%d/wchan", m.PIDs[0])), "futex")
		})
	}
	c.Script(3, "/srv/shared "+i+" attach post 0 post 1; ipcrm -m "+i)
	c.ExpectEqual("the waiters", c.WaitJob(1, "idle")+" "+c.WaitJob(2, "idle"), "woken woken")
}

// A segment is native before another node attaches it and after that node detaches. Untouched pages cost nothing.
func sharedNativeAgain(c *harness.Cluster) {
	i := segment(c, 1, 1<<40)
	here := holds(c, 1, "home", i, "attach put 0 1", "get 0 get 0xff00000000 count detach count")
	registered := func() bool {
		return c.Script(1, "grep -c '^VmFlags:.* ui ' /proc/$(pgrep -f '^/srv/shared "+i+"')/smaps || true") != "0"
	}
	if registered() || pages(c, 1, i).Object != "" {
		c.T.Error("a segment of one node is not native")
	}
	there := holds(c, 2, "guest", i, "attach put 0xff00000000 5 get 0 add 0 1", "")
	c.Expect(nil, harness.SharedPrelude+"i="+i+"; a 1 attach race 4096 5; a 3 attach race 4096 5; all", "^$")
	home, guest := pages(c, 1, i), pages(c, 2, i)
	if !registered() || home.Size != 1<<40 || home.Pages > 2 || !slices.Contains(home.Nodes, 2) || guest.Pages != 2 ||
		len(guest.PIDs) != 1 || guest.Home != 1 {
		c.T.Errorf("at home %+v, on node 2 %+v", home, guest)
	}
	if home.Handovers > 0 && (len(home.Hottest) == 0 || home.Hottest[0].Offset != 4096) { // the rate may be 0 by now
		c.T.Errorf("the page that was fought for is not the hottest: %+v", home)
	}
	there()
	testkit.Eventually(c.T, "it is native again", func() bool { return !registered() && pages(c, 1, i).Object == "" })
	c.Script(2, "ipcrm -m "+i)
	c.ExpectEqual("at home", here(), "2 5 now: 1 attached, mode 1600 now: EINVAL")
}

func sharedBadInput(c *harness.Cluster) {
	// A process that cannot be registered keeps the others out.
	i := segment(c, 1, 4096)
	traced := holds(c, 1, "traced", i, "attach put 0 3", "get 0")
	c.Expect(nil, harness.SharedPrelude+"i="+i+`; run /usr/bin/python3 -Suc "import ctypes
print(ctypes.CDLL(None).ptrace(0x4206, $(pgrep -f "^$S $i"), 0, 0)); input()"; read x <&4
on 2 attach; echo >&3; end; on 2 attach add 0 1; ipcrm -m $i`, "^attach: ENOMEM\nstatus 0\n$")
	c.WaitLog(1, "memory cannot be shared with other nodes", "it is being traced")
	c.ExpectEqual("the process that was traced", traced(), "4")
	// Attaching fails for another user, without address space, without a free descriptor, and in another namespace.
	c.Expect(nil, harness.SharedPrelude+`i=$(onnode 2 $S make 1073741824 0604); setpriv --reuid=9 --regid=9 --clear-groups $S $i readonly get 0 attach
(ulimit -v 500000; $S $i attach); prlimit --nofile=4 $S $i attach
unshare --ipc $S $i attach; ipcrm -m $i`, "^0\nattach: EACCES\nattach: ENOMEM\nattach: ENOMEM\nattach: EINVAL\n$")
}

func sharedMoves(c *harness.Cluster) {
	// Two processes count in a removed segment while one of them migrates. A third only reads.
	c.Expect(harness.Nobody(), harness.SharedPrelude+`i=$($S make 65536); on 1 attach init 1
$S $i attach add 0 1 race 8192 1000000000 & Q=$!; $S $i attach add 0 1 race 8192 1000000000 & R=$!
run $S $i readonly await 0 2 say here $(yes line get 8192 | head -4) line get 0 await 16384 1 detach count; read x <&4
migrate -n 2 $Q >/dev/null; for n in 2 3 1 2; do migrate $n $Q >/dev/null; migrate $n $P >/dev/null; ask >/dev/null; done
$S $i attach wait 0 add 16384 1 3>&- 4<&- & W=$!; until grep -qs futex /proc/$W/wchan; do sleep 0.01; done; migrate 3 $W >/dev/null
on 1 attach put 8208 -9 post 0; wait $Q $R $W; on 1 attach get 8192 get 8200 | uniq | wc -l; ipcrm -m $i; ask; end`,
		"^1\n2\nnow: EINVAL\nstatus 0\n$")
	// The migrating process is the only user of a removed segment.
	c.Expect(nil, harness.SharedPrelude+`i=$($S make 8192); run $S $i attach put 4096 9 say here line get 4096 add 4096 1 line get 4096 count
read x <&4; ipcrm -m $i; migrate 2 $P >/dev/null; ask; migrate 1 $P >/dev/null; ask; end`, "^9\n10\nnow: 1 attached, mode 1600\nstatus 0\n$")
	// Mapped and open files in /dev/shm, both linked and unlinked. The other process that uses them stays.
	c.Expect(harness.Nobody(), harness.SharedPrelude+`i=/dev/shm/moves; truncate -s 8192 $i; $S $i attach close add 0 1 await 0 5 get 0 & Q=$!
run /usr/bin/python3 -Suc 'import mmap, os, sys
named, unnamed = (os.open("/dev/shm/" + name, os.O_RDWR | os.O_CREAT) for name in ("moves", "gone"))
os.unlink("/dev/shm/gone"); os.write(unnamed, b"a" * 9)
both, other = mmap.mmap(named, 0), mmap.mmap(unnamed, 0, prot=mmap.PROT_READ); os.lseek(unnamed, 0, 0)
while not both[0]: pass
for line in sys.stdin:
    both[0] += 1; os.write(unnamed, b"b"); mmap.mmap(unnamed, 0)[8] += 1
    print(os.readlink(f"/proc/self/fd/{named}"), os.pread(named, 1, 0)[0], other[:].decode())'
ask; for n in 2 3 1; do migrate $n $P >/dev/null; said=$(ask); done; wait $Q; echo $said; end; rm $i`,
		"^/dev/shm/moves 2 baaaaaaab\n5\n/dev/shm/moves 5 bbbbaaaae\nstatus 0\n$")
}

// IPC_STAT waits for the attachments of a node that does not answer.
func sharedSilentNode(c *harness.Cluster) {
	i := segment(c, 1, 4096)
	one, two := holds(c, 2, "silent1", i, "attach", ""), holds(c, 2, "silent2", i, "attach", "")
	daemon := strings.TrimSpace(c.Must(2, "pgrep", "-P", "1", "-xf", "ssi iod"))
	c.Must(2, "kill", "-STOP", daemon)
	c.StartJob(1, "counter", "/srv/shared "+i+" count")
	c.WaitLog(1, "shm_nattch")
	c.Must(2, "kill", "-CONT", daemon)
	c.ExpectEqual("the count", c.WaitJob(1, "counter")+one()+two(), "now: 2 attached, mode 600")
	c.Script(1, "ipcrm -m "+i)
}

func sharedRolesDie(c *harness.Cluster) {
	// Node daemon restarts and brief network failures lose nothing.
	i := segment(c, 1, 65536)
	for _, n := range []id.Node{1, 2} {
		c.StartJob(n, "race", "/srv/shared "+i+" attach add 0 1 race 8192 1000000000")
	}
	c.Script(3, "/srv/shared "+i+" attach await 0 2")
	c.KillDaemon(1, "node")
	c.KillDaemon(2, "node")
	c.Script(2, `ss -K -t state established dst `+lab.Addr(1)+` >/dev/null`)
	c.Script(3, "/srv/shared "+i+" attach get 8192 put 8208 -9") // ends the race jobs
	c.ExpectEqual("the counters", c.WaitJob(1, "race")+c.WaitJob(2, "race"), "")
	c.ExpectEqual("their sums", c.Script(3, "/srv/shared "+i+" attach get 8192 get 8200 | uniq | wc -l; ipcrm -m "+i), "1")

	// Page 1 is at home, 2 is read by all, 3 is written on node 2, and 4 on node 3.
	const reads = "get 4096 get 8192 get 12288 get 16384"
	i = segment(c, 1, 65536)
	home := holds(c, 1, "home2", i, "attach put 4096 1 put 8192 2", reads+" add 8192 1 get 8192 detach")
	two := holds(c, 2, "two", i, "attach get 8192 put 12288 3", reads+" detach")
	three := holds(c, 3, "three", i, "attach get 8192 put 16384 4", reads)
	c.KillDaemon(2, "iod")
	c.ExpectEqual("on the node whose role was killed", two(), "1 2 3 4")
	c.ExpectEqual("a new process there", c.Script(2, "/srv/shared "+i+" attach "+reads+" | xargs"), "1 2 3 4")
	three2 := holds(c, 3, "three2", i, "attach put 16384 5", "")
	// Damage to the state that PID 1 stores for one segment affects only that segment.
	other := segment(c, 1, 8192)
	const last = "/proc/$(pgrep -xf 'ssi iod')/fd"
	// ls reports an error for each unrelated descriptor that iod closes meanwhile.
	notes := "ls -l " + last + " 2>/dev/null | awk '/memfd:ssi-mapping/ { print $9 }'"
	before := strings.Fields(c.Must(1, "sh", "-c", notes))
	damaged := holds(c, 1, "damaged", other, "attach put 0 1", "get 0 get 4096")
	guest := holds(c, 3, "guest2", other, "attach put 4096 1", "")
	for fd := range strings.FieldsSeq(c.Must(1, "sh", "-c", notes)) {
		if !slices.Contains(before, fd) {
			c.Must(1, "sh", "-c", "echo torn >"+last+"/"+fd)
		}
	}
	c.KillDaemon(1, "iod")
	c.WaitLog(1, "shared memory is lost: the state left by the previous iod is damaged")
	c.ExpectEqual("of the damaged one", damaged()+guest(), "SIGBUS SIGBUS")
	c.Expect(nil, harness.SharedPrelude+"i="+other+"; on 1 attach; on 2 attach; ipcrm -m $i", "^(attach: EINVAL\n){2}$")
	c.ExpectEqual("at the home whose role was killed", home(), "1 2 3 5 3")
	c.ExpectEqual("elsewhere", three()+three2(), "1 3 3 5")
	c.ExpectEqual("a new process", c.Script(3, "/srv/shared "+i+" attach "+reads+" | xargs; ipcrm -m "+i), "1 3 3 5")
}

func sharedNodeDies(c *harness.Cluster) {
	ours, theirs := segment(c, 1, 65536), segment(c, 3, 65536)
	holds(c, 3, "dies", ours, "attach get 4096 put 8192 1", "")
	survivor := holds(c, 2, "survivor", ours, "attach put 12288 3", "put 4096 2 get 4096 get 8192 get 12288 count")
	orphan := holds(c, 2, "orphan", theirs, "attach init 1 put 4096 1", "get 4096 detach")
	c.StartJob(1, "sleeper", "{ /srv/shared "+theirs+" attach wait 0 || kill -l $?; } 2>/dev/null")
	c.WaitOutput(1, "cat /proc/$(pgrep -f '^/srv/shared "+theirs+".*wait')/wchan", "futex")
	testkit.Must(c.T, c.Crash(c.Context(), 3))
	c.ExpectEqual("of a segment of the living", survivor(), "2 SIGBUS 3 now: 1 attached, mode 600")
	c.ExpectEqual("who waits for a futex of the dead", c.WaitJob(1, "sleeper"), "BUS")
	c.WaitLog(2, "shared memory is lost with its home")
	testkit.Eventually(c.T, "node 2 has dropped its pages", func() bool { return pages(c, 2, theirs).Lost > 0 })
	c.ExpectEqual("of a segment of the dead", orphan(), "SIGBUS")
	if m := pages(c, 1, ours); m.Lost != 1 {
		c.T.Errorf("the home says %+v", m)
	}
	c.Expect(nil, harness.SharedPrelude+"$S "+theirs+" attach; $S "+ours+" attach get 8192 get 12288; ipcrm -m "+ours, "^attach: EINVAL\nSIGBUS\n3\n$")
}
