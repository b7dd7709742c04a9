package gate

import (
	"cmp"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/id"
)

// Offsets in struct seccomp_data, little-endian; see seccomp(2).
const (
	offNr   = 0
	offArch = 4
	offArgs = 16
)

// x32 marks the numbers of the x32 ABI, __X32_SYSCALL_BIT.
const x32 = 0x40000000

// skipped is the number of a call that a tracer has skipped, -1: its result is what the
// tracer has set (ptrace(2)), if the filter allows it.
const skipped = 1<<32 - 1

const pageSize = 4096

// largeFile is O_LARGEFILE of x86, which some C libraries always set.
const largeFile = 0x8000

// negative is the lowest 32-bit value that is a negative int.
const negative = 0x80000000

// Filter is the seccomp program for the processes of a node: calls of the table
// that are not the kernel's alone are notified, those of the x32 ABI are refused
// with ENOSYS, all others allowed.
//
// The number is looked up by halving, and arguments are loaded only after it was
// found: what the kernel can see to be allowed whatever the arguments are, it
// allows from then on without running the program (seccomp_cache_prepare in
// kernel/seccomp.c).
//
// quiet is where in a page the paths begin that a call of class Path is not notified for.
func Filter(node id.Node, quiet ...uint32) ([]unix.SockFilter, error) { return filter(node, quiet, 0) }

// filter is Filter, and no mapping to read of quietLength bytes is notified. It also catches the extra calls.
func filter(node id.Node, quiet []uint32, quietLength uint32, extra ...call.Call) ([]unix.SockFilter, error) {
	if !node.Valid() {
		return nil, fmt.Errorf("filter: node %d has no PID range", node)
	}
	first, end := node.Window()
	b := builder{node: node, first: uint32(first), end: uint32(end), quiet: quiet, quietLength: quietLength}
	b.extra = extra
	x64 := b.lookup(func(c *call.Call) int { return c.X64 })
	i386 := b.lookup(func(c *call.Call) int { return c.I386 })
	var prog []unix.SockFilter
	prog = append(prog, load(offArch))
	prog = append(prog, jumpUnless(jeq, unix.AUDIT_ARCH_X86_64, 5+len(x64))...)
	prog = append(prog, load(offNr))
	prog = append(prog, unix.SockFilter{Code: jge, Jt: 0, Jf: 3, K: x32},
		unix.SockFilter{Code: jeq, Jt: 0, Jf: 1, K: skipped}, ret(unix.SECCOMP_RET_ALLOW),
		ret(unix.SECCOMP_RET_ERRNO|uint32(unix.ENOSYS)))
	prog = append(prog, x64...)
	prog = append(prog, jumpUnless(jeq, unix.AUDIT_ARCH_I386, 1+len(i386))...)
	prog = append(prog, load(offNr))
	prog = append(prog, i386...)
	prog = append(prog, ret(unix.SECCOMP_RET_ALLOW))
	if len(prog) > unix.BPF_MAXINSNS {
		return nil, fmt.Errorf("filter: %d instructions exceed the kernel's limit of %d", len(prog), unix.BPF_MAXINSNS)
	}
	return prog, nil
}

// The instructions in use, of linux/bpf_common.h.
const (
	jeq = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
	jge = unix.BPF_JMP | unix.BPF_JGE | unix.BPF_K
)

func load(offset int) unix.SockFilter {
	return unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: uint32(offset)}
}

func ret(k uint32) unix.SockFilter { return unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: k} }

// jumpUnless skips the next n instructions if the test fails. A conditional jump
// reaches 255 instructions, the other kind all.
func jumpUnless(test uint16, k uint32, n int) []unix.SockFilter {
	return []unix.SockFilter{
		{Code: test, Jt: 1, Jf: 0, K: k},
		{Code: unix.BPF_JMP | unix.BPF_JA, K: uint32(n)},
	}
}

// builder makes the programs of one node.
type builder struct {
	node        id.Node
	first, end  uint32
	quiet       []uint32
	quietLength uint32
	extra       []call.Call
}

type rule struct {
	nr   uint32
	call call.Call
}

// lookup is the program for one architecture; every way through it ends in a
// return. The accumulator holds the number.
func (b *builder) lookup(number func(*call.Call) int) []unix.SockFilter {
	var rules []rule
	for _, c := range slices.Concat(call.Table(), call.IPC(), b.extra) {
		if n := number(&c); n >= 0 {
			rules = append(rules, rule{uint32(n), c})
		}
	}
	slices.SortFunc(rules, func(x, y rule) int { return cmp.Compare(x.nr, y.nr) })
	return b.tree(rules)
}

func (b *builder) tree(rules []rule) []unix.SockFilter {
	if len(rules) == 1 {
		check := b.check(&rules[0].call)
		return append(append(jumpUnless(jeq, rules[0].nr, len(check)), check...), ret(unix.SECCOMP_RET_ALLOW))
	}
	mid := len(rules) / 2
	low, high := b.tree(rules[:mid]), b.tree(rules[mid:])
	return append(append(jumpUnless(jge, rules[mid].nr, len(high)), high...), low...)
}

// check is the program for a call whose number has matched: it returns.
func (b *builder) check(c *call.Call) []unix.SockFilter {
	var p part
	if c.Signal > 0 {
		p.begin(c.Signal)
		p.test(jeq, uint32(call.SIGMIGRATE), notify)
		if c.Class != call.File {
			p.test(jeq, uint32(unix.SIGSTOP), notify)
			p.test(jeq, uint32(unix.SIGCONT), notify)
		}
	}
	switch c.Class {
	case call.Process:
		b.foreign(&p, c.PID)
	case call.Group:
		p.begin(c.PID)
		p.testNot(jeq, 0, next)
		p.load(c.Signal)
		p.test(jeq, 0, allow)
		p.test(jge, 1, notify)
		b.foreign(&p, c.PID)
	case call.Positive:
		p.begin(c.PID)
		p.test(jge, negative, allow)
		p.test(jge, 1, notify)
	case call.Attach:
		p.begin(0)
		p.test(jeq, unix.PTRACE_ATTACH, notify)
		p.test(jeq, unix.PTRACE_SEIZE, notify)
		b.foreign(&p, c.PID)
	case call.Used:
		p.begin(0)
		p.testNot(jeq, unix.RUSAGE_THREAD, notify)
	case call.Pair:
		b.foreign(&p, c.PID)
		b.foreign(&p, c.PID2)
	case call.Named:
		p.begin(c.PID)
		p.testNot(jeq, 0, notify)
	case call.Which:
		p.begin(0)
		p.testNot(jeq, uint32(c.Self), notify)
		p.begin(c.PID)
		p.testNot(jeq, 0, notify)
	case call.Always, call.Open:
		p.always = true
	case call.Path:
		p.begin(0)
		p.and(pageSize - 1)
		for _, at := range b.quiet {
			p.test(jeq, at, allow)
		}
		p.test(jge, 0, notify)
	case call.File:
		p.file(c.PID)
		p.test(jge, 0, notify)
	case call.Duplicate:
		p.file(c.PID)
		p.begin(1)
		p.test(jeq, unix.F_DUPFD, notify)
		p.test(jeq, unix.F_DUPFD_CLOEXEC, notify)
	case call.Object, call.Control:
		if c.Class == call.Control {
			p.begin(c.PID)
			for _, command := range c.Commands {
				p.test(jeq, command, notify)
			}
		}
		p.begin(0)
		p.and(^uint32(1<<call.HomeShift - 1))
		p.test(jeq, uint32(b.node)<<call.HomeShift, allow)
		p.test(jge, negative, allow)
		p.test(jge, 1, notify)
	case call.Command:
		p.begin(c.PID)
		for _, command := range c.Commands {
			p.test(jeq, command, notify)
		}
	case call.FileSystem:
		p.begin(3)
		p.and(unix.MS_MGC_MSK)
		p.test(jeq, unix.MS_MGC_VAL, notify) // this obsolete mark overlaps the flags of propagation
		p.load(3)
		p.and(unix.MS_BIND | unix.MS_SHARED | unix.MS_PRIVATE | unix.MS_SLAVE | unix.MS_UNBINDABLE)
		p.test(jeq, 0, notify)
	case call.Queue:
		p.begin(0)
		p.testNot(jge, call.FirstQueue, allow)
		p.test(jge, call.EndFile, allow)
		p.and(^uint32(call.QueueNumbers - 1))
		p.testNot(jeq, uint32(call.FirstOwnQueue(b.node)), notify)
	case call.Mapping:
		p.begin(3)
		p.and(unix.MAP_SHARED | unix.MAP_ANONYMOUS) // MAP_SHARED_VALIDATE has that bit, too
		p.testNot(jeq, unix.MAP_SHARED, allow)
		p.load(2)
		p.testNot(jeq, unix.PROT_READ, notify)
		p.load(1)
		p.testNot(jeq, b.quietLength, notify)
	case call.Address:
		p.begin(2)
		for _, size := range call.OtherAddresses() {
			p.test(jeq, size, allow)
		}
		p.testNot(jge, unix.SizeofSockaddrUnix+1, notify)
	case call.Directory:
		p.begin(c.PID)
		p.and(^uint32(largeFile))
		p.test(jeq, unix.O_DIRECTORY, notify)
	}
	return p.finish()
}

// foreign notifies if argument arg is a foreign PID: not 0, not in the window, and
// not 2 to the end of window 0.
func (b *builder) foreign(p *part, arg int) {
	zeroEnd := uint32(1) << id.PIDShift
	p.begin(arg)
	p.test(jeq, 1, notify)
	p.test(jge, b.end, notify)
	p.test(jge, b.first, next)
	p.test(jge, zeroEnd, notify)
}

// Where a test of a part leads.
type goal uint8

const (
	allow  goal = iota
	notify      // tell the daemon
	next        // to the next step, or the end: allowed so far
)

// part is the program of one rule. It ends with "allow" and then "notify".
type part struct {
	code   []unix.SockFilter
	steps  []int // where they begin in code
	jumps  []jump
	always bool
}

type jump struct {
	at  int
	to  goal
	not bool // taken if the test fails
}

// begin begins a step, which looks at argument arg.
func (p *part) begin(arg int) {
	p.steps = append(p.steps, len(p.code))
	p.load(arg)
}

func (p *part) load(arg int) { p.code = append(p.code, load(offArgs+8*arg)) }

// file begins a step for a descriptor that may stand for a process elsewhere; other ones are allowed.
func (p *part) file(arg int) {
	p.begin(arg)
	p.testNot(jge, call.FirstFile, allow)
	p.test(jge, call.EndFile, allow)
}

// and keeps the bits of mask.
func (p *part) and(mask uint32) {
	p.code = append(p.code, unix.SockFilter{Code: unix.BPF_ALU | unix.BPF_AND | unix.BPF_K, K: mask})
}

// test goes to to if the test holds.
func (p *part) test(op uint16, k uint32, to goal) {
	p.jumps = append(p.jumps, jump{at: len(p.code), to: to})
	p.code = append(p.code, unix.SockFilter{Code: op, K: k})
}

// testNot goes to to if the test fails.
func (p *part) testNot(op uint16, k uint32, to goal) {
	p.test(op, k, to)
	p.jumps[len(p.jumps)-1].not = true
}

func (p *part) finish() []unix.SockFilter {
	if p.always {
		return []unix.SockFilter{ret(unix.SECCOMP_RET_USER_NOTIF)}
	}
	ends := [...]int{allow: len(p.code), notify: len(p.code) + 1}
	for _, j := range p.jumps {
		to := ends[allow]
		switch j.to {
		case notify:
			to = ends[notify]
		case next:
			if i := slices.IndexFunc(p.steps, func(at int) bool { return at > j.at }); i >= 0 {
				to = p.steps[i]
			}
		}
		distance := uint8(to - j.at - 1)
		if j.not {
			p.code[j.at].Jf = distance
		} else {
			p.code[j.at].Jt = distance
		}
	}
	return append(p.code, ret(unix.SECCOMP_RET_ALLOW), ret(unix.SECCOMP_RET_USER_NOTIF))
}
