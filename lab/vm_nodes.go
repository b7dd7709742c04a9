package lab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/vm"
)

const (
	vmPoll    = 300 * time.Millisecond // a question costs an emulated processor about 50 ms
	foundTime = 2 * time.Minute        // for the first node to be UP and to boot others
	vmBoots   = 3                      // machines that boot at once
	// serving succeeds on a node whose DHCP server (port 67, in hexadecimal 43) is
	// there: a machine that asks too early gives up for ever.
	serving = "grep -q ':0043 ' /proc/net/udp 2>/dev/null || busybox grep -q ':0043 ' /proc/net/udp"
	vmDir   = "vm" // in the directory of the lab: consoles, and what QEMU says
)

// vmNodes are the nodes of a lab that are machines.
//
// Lock order: guest.op, then the console of a shell, then vmNodes.mu.
type vmNodes struct {
	s     *supervisor
	net   *vm.Network
	boots chan struct{} // holds one value for each machine that boots

	founded atomic.Bool // node 1 has a cluster

	mu     sync.Mutex
	guests []*guest // by number
	faults *faults
}

// guest is one machine.
type guest struct {
	standing
	v     *vmNodes
	n     id.Node
	m     *vm.Machine
	shell *shell
}

func newMachines(s *supervisor) *vmNodes {
	return &vmNodes{s: s, faults: newFaults(), boots: make(chan struct{}, vmBoots)}
}

// build gives this process a /proc of its own PID namespace.
func (v *vmNodes) build() error {
	proc.DefaultSignals()
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("lab: private mounts: %w", err)
	}
	if err := unix.Mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return fmt.Errorf("lab: mount /proc: %w", err)
	}
	dir := filepath.Join(dirOf(v.s.opts.Name), vmDir)
	if err := os.Mkdir(dir, 0o700); err != nil {
		return fmt.Errorf("lab: %w", err)
	}
	var err error
	v.net, err = vm.New(dir, v.s.opts.Seed)
	return err
}

func (v *vmNodes) firstBoot() error {
	ctx := v.s.ctx
	first, err := v.newGuest()
	if err != nil {
		return err
	}
	if err := first.turnOn(ctx); err != nil {
		return err
	}
	if err := v.found(ctx, first); err != nil {
		return err
	}
	if v.founded.Store(true); v.s.opts.CFS {
		release, err := first.shell.hold(ctx)
		if err != nil {
			return err
		}
		err = first.moveIn(ctx)
		if release(); err != nil {
			return err
		}
	}
	errs := make([]error, v.s.opts.Nodes-1)
	var wg sync.WaitGroup
	for i := range errs {
		g, err := v.newGuest()
		if err == nil {
			err = v.expect(ctx, first, g)
		}
		if err != nil {
			errs[i] = err
			break
		}
		wg.Go(func() { errs[i] = g.turnOn(ctx) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// found makes the cluster on the first machine and waits until it boots others.
func (v *vmNodes) found(ctx context.Context, first *guest) error {
	ctx, cancel := context.WithTimeout(ctx, foundTime)
	defer cancel()
	// The tokens that it prints are secret, and nobody needs them.
	command := commandLine([]string{"ssi", "cluster", "init", "--name", v.s.opts.Name, "--node", "1",
		"--addr", net.JoinHostPort(Addr(1), icsPort), "--profile", v.s.opts.Profile}) + " 2>&1 >/dev/null"
	out, status, err := first.shell.output(ctx, command)
	if err != nil {
		return err
	}
	if status != 0 {
		return errno.New(errno.Other, "cluster init", 1, "%s", strings.TrimSpace(out))
	}
	for {
		why, err := v.missing(ctx, first, []id.Node{1})
		if err == nil && why == "" && v.s.opts.Nodes > 1 {
			_, status, err = first.shell.output(ctx, serving)
		}
		if err != nil {
			return err
		}
		if why == "" && status == 0 {
			return nil
		}
		if err := retry.Pause(ctx, vmPoll); err != nil {
			return errno.New(errno.Timeout, "", 1, "it is not ready to boot others after %v; last console output: %s",
				foundTime, first.words())
		}
	}
}

// expect tells the cluster, by a node of it, that a machine will come.
func (v *vmNodes) expect(ctx context.Context, by, g *guest) error {
	out, status, err := by.shell.output(ctx,
		commandLine([]string{"ssi", "addnode", vmMAC(g.n), "--node", g.n.String()})+" 2>&1")
	if err != nil {
		return err
	}
	if status != 0 {
		return errno.New(errno.Other, "addnode", g.n, "%s", strings.TrimSpace(out))
	}
	return nil
}

// newGuest makes the next machine, which is off.
func (v *vmNodes) newGuest() (*guest, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	n := id.Node(len(v.guests) + 1)
	mac, err := net.ParseMAC(vmMAC(n))
	if err != nil {
		return nil, err
	}
	spec := vm.Spec{Name: Host(n), Memory: vmMemory, Boot: vm.BootNetwork,
		NICs: []vm.NIC{{Segment: vmSegment, MAC: mac}}}
	if n == 1 {
		spec.Boot, spec.Kernel, spec.Initrd = vm.BootKernel, v.s.opts.VM.Kernel,
			filepath.Join(dirOf(v.s.opts.Name), firstImage)
		spec.Disks = []vm.Disk{{Path: filepath.Join(dirOf(v.s.opts.Name), firstDisk)}}
		spec.Append = "console=ttyS0 rdinit=/sbin/ssi panic=-1 quiet loglevel=4 ssi.console=shell"
		if v.s.opts.Root != "" {
			spec.Append += rootBoot
		}
	}
	m, err := v.net.Machine(spec)
	if err != nil {
		return nil, err
	}
	g := &guest{v: v, n: n, m: m, shell: newShell(n, m)}
	g.now = NodeStatus{Node: n, Addr: "by DHCP", State: Off, Since: time.Now()}
	if n == 1 {
		g.now.Addr = Addr(1)
	}
	v.guests = append(v.guests, g)
	return g, v.applyFaults()
}

// turnOn turns a machine on and waits for the shell on its console.
func (g *guest) turnOn(ctx context.Context) error {
	g.op.Lock()
	defer g.op.Unlock()
	if state := g.get().State; state != Off {
		return errno.New(errno.Exists, "start", g.n, "it is %s", state)
	}
	select {
	case g.v.boots <- struct{}{}:
		defer func() { <-g.v.boots }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	release, err := g.shell.hold(ctx)
	if err != nil {
		return err
	}
	defer release()
	g.shell.offered, g.shell.ready = false, false
	if err := g.m.PowerOn(ctx); err != nil {
		return err
	}
	g.set(Starting, "")
	g.v.s.wg.Go(g.watch)
	if err := g.shell.open(ctx); err != nil {
		return errno.New(errno.Timeout, "start", g.n, "no shell on its console: %w", err)
	}
	if g.v.s.opts.Root != "" && g.n != 1 || g.v.s.opts.CFS && g.v.founded.Load() {
		if err := g.moveIn(ctx); err != nil {
			return err
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.now.State == Starting {
		g.change(On, "")
	}
	return nil
}

// watch notes the end of a machine that is on. The next start comes after it.
func (g *guest) watch() {
	err := g.m.Wait(g.v.s.ctx)
	if g.v.s.ctx.Err() != nil {
		return
	}
	cause := "it switched itself off"
	if err != nil {
		cause = err.Error()
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.now.State != Off && !g.m.On() { // else by crash, and perhaps on again
		g.change(Off, cause)
	}
}

// crash cuts the power of a machine.
func (g *guest) crash() error {
	g.op.Lock()
	defer g.op.Unlock()
	if g.get().State == Off {
		return errno.New(errno.Unavailable, opCrash, g.n, "it is off")
	}
	g.set(Off, "power cut")
	return g.m.Kill()
}

// freeze stops the processor of a machine or lets it go on.
func (g *guest) freeze(ctx context.Context, on bool) error {
	return g.stopOrGo(on, func() error {
		if on {
			return g.m.Stop(ctx)
		}
		return g.m.Cont(ctx)
	})
}

// add makes one more machine, which the cluster boots.
func (v *vmNodes) add(ctx context.Context) (id.Node, error) {
	on := v.on()
	if len(on) == 0 {
		return 0, errno.New(errno.Unavailable, opAdd, 0, "no node is running to admit a new one")
	}
	if v.count() >= maxVMs {
		return 0, errno.New(errno.Full, opAdd, 0, "the lab has %d machines; more are not possible", maxVMs)
	}
	g, err := v.newGuest()
	if err == nil {
		err = v.expect(ctx, on[0], g)
	}
	if err == nil {
		err = g.turnOn(ctx)
	}
	if err != nil {
		return 0, err
	}
	return g.n, nil
}

// all lists the machines by number.
func (v *vmNodes) all() []*guest {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.Clone(v.guests)
}

func (v *vmNodes) count() int          { return len(v.all()) }
func (v *vmNodes) node(n id.Node) node { return v.all()[n-1] }

// on lists those that take commands.
func (v *vmNodes) on() []*guest {
	return slices.DeleteFunc(v.all(), func(g *guest) bool { return g.get().State != On })
}

// upCheck is that of nodes.
func (v *vmNodes) upCheck() (time.Duration, func(context.Context) (string, error)) {
	return vmPoll, func(ctx context.Context) (string, error) {
		on := v.on()
		if len(on) == 0 {
			return "", errno.New(errno.Unavailable, "lab", 0, "no node is on")
		}
		var want []id.Node
		for _, g := range on {
			want = append(want, g.n)
		}
		return v.missing(ctx, on[0], want)
	}
}

// missing says which nodes one of them does not see UP; with an error, that it did not answer.
func (v *vmNodes) missing(ctx context.Context, by *guest, want []id.Node) (string, error) {
	var missing []string
	for _, n := range want {
		out, _, err := by.shell.output(ctx, "ssi clusternode_getstate "+n.String()+" 2>&1")
		if err != nil {
			return fmt.Sprintf("node %d does not answer on its console; last console output: %s", by.n, by.words()),
				err
		}
		if state := strings.TrimSpace(out); !slices.Contains(strings.Fields(state), "UP") {
			missing = append(missing, fmt.Sprintf("node %d: %s", n, state))
		}
	}
	return strings.Join(missing, ", "), nil
}

// words is the end of what a machine said, on one line.
func (g *guest) words() string {
	return strings.ReplaceAll(g.m.Console().Tail(3), "\n", " | ")
}

// teardown cuts the power of all machines.
func (v *vmNodes) teardown(server *api.Server) error {
	err := v.net.Close()
	server.Close()
	v.s.wg.Wait()
	return err
}

func (v *vmNodes) faultList() []Fault {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.faults.list()
}

func (v *vmNodes) disturb(p faultParams) error {
	if p.Set == setMTU {
		return errno.New(errno.Invalid, p.Set, 0, "a lab of virtual machines cannot drop packets by size")
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if err := v.faults.change(p); err != nil {
		return err
	}
	return v.applyFaults()
}

// applyFaults makes the segment's faults those of the table. The caller holds v.mu.
func (v *vmNodes) applyFaults() error {
	segment, err := v.net.Segment(vmSegment)
	if err != nil {
		return err
	}
	segment.ClearFaults()
	port := func(n id.Node) string { return vm.PortName(Host(n), 0) }
	for _, f := range v.faults.list() {
		fault := vm.Fault{Cut: f.Cut, Loss: f.Loss, Delay: f.Delay}
		if f.To != 0 {
			err = errors.Join(err, segment.SetFault(port(f.From), port(f.To), fault))
			continue
		}
		err = errors.Join(err, segment.SetFault(port(f.From), "", fault), segment.SetFault("", port(f.From), fault))
	}
	return err
}

func (g *guest) status() NodeStatus { return g.get() }

func (g *guest) upgrade() error {
	return errno.New(errno.Invalid, "lab", 0, "unknown operation %q", opUpgrade)
}

func (g *guest) logs(_ context.Context, follow bool, send func([]byte) error) error {
	if follow {
		return errno.New(errno.Invalid, "logs", g.n,
			"-f is not supported for virtual machines; watch the console with `ssi lab%s sh %d`",
			nameFlag(g.v.s.opts.Name), g.n)
	}
	for piece := range slices.Chunk([]byte(g.m.Console().Text()), 64<<10) {
		if err := send(piece); err != nil {
			return err
		}
	}
	return nil
}
