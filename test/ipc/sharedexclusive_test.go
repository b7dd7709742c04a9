package test

import (
	"os"
	"strings"

	"ssi/internal/testkit"
)

// A process whose mappings cannot be kept coherent and other nodes exclude each other, whichever comes first.
func sharedExclusive(c *cluster) {
	source, err := os.ReadFile("testdata/map32.c")
	testkit.Must(c.t, err)
	got := c.login(1, string(source), "sh", "-c", "gcc -m32 -static -nostdlib -fno-pie -fno-stack-protector -xc - -o /srv/map32")
	if got.status != 0 {
		c.t.Fatalf("%+v", got)
	}
	const prepare = withShared + "i=/dev/shm/$$; truncate -s 4096 $i; segment=$($S make 4096); trap 'rm /dev/shm/$$; ipcrm -m $segment' EXIT\n"
	for _, holder := range []string{
		`run localview sh -c "exec 5<$i; echo ok; cat"`,
		`run sh -c "exec /srv/map32 mmap2 5<>$i"`,
		`i=$segment; run /srv/map32 shmat $i`,
	} {
		c.stock(nil, prepare+holder+"; head -1 <&4; on 2 attach; end; on 2 attach get 0", "^ok\nattach: ENO(DEV|MEM)\nstatus 0\n0\n$")
	}
	// unshare stands for a service that sees the cluster's /dev/shm.
	c.stock(nil, prepare+`try() {
for how in mmap2 old_mmap shmat ipc; do /srv/map32 $how $segment 5<>$i & done
for how in localview 'unshare --mount-proc'; do { $how head -1 $i 2>/dev/null || echo refused; } & done; wait; }
run onnode 2 sh -c "$S $i attach put 0 0x0a6b6f say here line | { read x; $S $segment attach say here line; }"; read x <&4
try | uniq -c; end; try | uniq -c`, `^ *6 refused\nstatus 0\n *6 ok\n$`)
}

// Mappings that ssi does not catch are refused while other nodes use the memory. On a kernel that cannot do that, a
// service that attaches a segment is reported, and is coherent afterwards.
func sharedLateService(c *cluster) {
	i := c.segment(1, 4096)
	guest := c.holds(2, "early", i, "attach put 0 7", "get 0")
	if said, _ := c.try(1, "/srv/shared", i, "attach"); strings.Contains(said, "attach: EPERM") {
		c.hears("the other node", guest(), "7")
		c.user(1, "ipcrm -m "+i)
		return
	}
	c.awaitLog(1, "load a BPF security program")
	c.t.Log("this kernel takes no BPF security program; TestMachinesIPC tests the refusal")
	c.do(1, "/srv/shared", i, "attach", "await", "0", "7", "add", "0", "1")
	c.awaitLog(1, "a service has attached a segment")
	c.hears("the other node", guest(), "8")
	c.user(1, "ipcrm -m "+i)
}

// Calls that userfaultfd does not report work between nodes, or fail.
func sharedUnusualCalls(c *cluster) {
	c.bring("unusual.c")
	const prepare = talk + `truncate -s 8192 /dev/shm/$$; U="/srv/unusual /dev/shm/$$"; trap 'rm /dev/shm/$$' EXIT
sleeps() { until grep -qs futex /proc/$1/wchan || ! kill -0 $1; do sleep 0.01; done; }
`
	c.stock(nil, prepare+`$U remove remap; run onnode 2 $U inherit line remove remap; read x <&4; onnode 3 $U inherit; $U remove remap; end`,
		"^ok\nok\nESRCH\nEINVAL\nEINVAL\nok\nEINVAL\nEINVAL\nstatus 0\n$")
	c.stock(nil, prepare+`run onnode 2 $U init line wake; read x <&4; $U waitv 3>&- 4<&- & sleeps $!; end >/dev/null; wait`, "^ok\n$")
	// Pages on other nodes count as blocks; tar -S takes a file without any for a hole.
	c.stock(nil, withShared+`i=/dev/shm/$$; truncate -s 1M $i; run onnode 2 $S $i attach put 0 0x0a6b6f say here line; read x <&4
stat -c %b $i; end; rm $i`, "^2048\nstatus 0\n$")
	// A robust mutex stays with an owner that lives, and passes on when the owner exits without the page.
	c.stock(nil, prepare+`run onnode 2 $U init lock line; read x <&4; read x <&4; onnode 3 $U try
$U lock 3>&- 4<&- & sleeps $!; end >/dev/null; wait`, "^ETIMEDOUT\nEOWNERDEAD\n$")
}
