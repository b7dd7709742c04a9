package ipc_test

import (
	"os"
	"strings"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// A process whose mappings cannot be kept coherent and other nodes exclude each other, whichever comes first.
func sharedExclusive(c *harness.Cluster) {
	source, err := os.ReadFile("testdata/map32.c")
	testkit.Must(c.T, err)
	got := c.RunLogin(1, string(source), "sh", "-c", "gcc -m32 -static -nostdlib -fno-pie -fno-stack-protector -xc - -o /srv/map32")
	if got.Status != 0 {
		c.T.Fatalf("%+v", got)
	}
	const prepare = harness.SharedPrelude + "i=/dev/shm/$$; truncate -s 4096 $i; segment=$($S make 4096); trap 'rm /dev/shm/$$; ipcrm -m $segment' EXIT\n"
	for _, holder := range []string{
		`run localview sh -c "exec 5<$i; echo ok; cat"`,
		`run sh -c "exec /srv/map32 mmap2 5<>$i"`,
		`i=$segment; run /srv/map32 shmat $i`,
	} {
		c.Expect(nil, prepare+holder+"; head -1 <&4; on 2 attach; end; on 2 attach get 0", "^ok\nattach: ENO(DEV|MEM)\nstatus 0\n0\n$")
	}
	// unshare stands for a service that sees the cluster's /dev/shm.
	c.Expect(nil, prepare+`try() {
for how in mmap2 old_mmap shmat ipc; do /srv/map32 $how $segment 5<>$i & done
for how in localview 'unshare --mount-proc'; do { $how head -1 $i 2>/dev/null || echo refused; } & done; wait; }
run onnode 2 sh -c "$S $i attach put 0 0x0a6b6f say here line | { read x; $S $segment attach say here line; }"; read x <&4
try | uniq -c; end; try | uniq -c`, `^ *6 refused\nstatus 0\n *6 ok\n$`)
}

// Mappings that ssi does not catch are refused while other nodes use the memory. On a kernel that cannot do that, a
// service that attaches a segment is reported, and is coherent afterwards.
func sharedLateService(c *harness.Cluster) {
	i := segment(c, 1, 4096)
	guest := holds(c, 2, "early", i, "attach put 0 7", "get 0")
	if said, _ := c.Try(1, "/srv/shared", i, "attach"); strings.Contains(said, "attach: EPERM") {
		c.ExpectEqual("the other node", guest(), "7")
		c.Script(1, "ipcrm -m "+i)
		return
	}
	c.WaitLog(1, "load a BPF security program")
	c.T.Log("this kernel takes no BPF security program; TestMachinesIPC tests the refusal")
	c.Must(1, "/srv/shared", i, "attach", "await", "0", "7", "add", "0", "1")
	c.WaitLog(1, "a service has attached a segment")
	c.ExpectEqual("the other node", guest(), "8")
	c.Script(1, "ipcrm -m "+i)
}

// Calls that userfaultfd does not report work between nodes, or fail.
func sharedUnusualCalls(c *harness.Cluster) {
	c.Install("unusual.c")
	const prepare = harness.DialogPrelude + `truncate -s 8192 /dev/shm/$$; U="/srv/unusual /dev/shm/$$"; trap 'rm /dev/shm/$$' EXIT
sleeps() { until grep -qs futex /proc/$1/wchan || ! kill -0 $1; do sleep 0.01; done; }
`
	c.Expect(nil, prepare+`$U remove remap; run onnode 2 $U inherit line remove remap; read x <&4; onnode 3 $U inherit; $U remove remap; end`,
		"^ok\nok\nESRCH\nEINVAL\nEINVAL\nok\nEINVAL\nEINVAL\nstatus 0\n$")
	c.Expect(nil, prepare+`run onnode 2 $U init line wake; read x <&4; $U waitv 3>&- 4<&- & sleeps $!; end >/dev/null; wait`, "^ok\n$")
	// Pages on other nodes count as blocks; tar -S takes a file without any for a hole.
	c.Expect(nil, harness.SharedPrelude+`i=/dev/shm/$$; truncate -s 1M $i; run onnode 2 $S $i attach put 0 0x0a6b6f say here line; read x <&4
stat -c %b $i; end; rm $i`, "^2048\nstatus 0\n$")
	// A robust mutex stays with an owner that lives, and passes on when the owner exits without the page.
	c.Expect(nil, prepare+`run onnode 2 $U init lock line; read x <&4; read x <&4; onnode 3 $U try
$U lock 3>&- 4<&- & sleeps $!; end >/dev/null; wait`, "^ETIMEDOUT\nEOWNERDEAD\n$")
}
