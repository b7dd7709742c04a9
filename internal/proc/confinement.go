package proc

import (
	"encoding/binary"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// OfServices is the source of the /proc that services have: whatever seccomp filter they have is their own.
const OfServices = "services"

// Confinement is what a new process has from its caller beside user, groups, nice value and limits, where the
// caller has something else than all processes of its user: see the table.
type Confinement struct {
	Inheritable, Permitted, Effective, Bounding, Ambient uint64

	Securebits uint32 // SECBIT_ of capabilities(7)
	NoNewPrivs bool
}

func (c *Confinement) sets() [5]*uint64 {
	return [...]*uint64{&c.Inheritable, &c.Permitted, &c.Effective, &c.Bounding, &c.Ambient}
}

// securebits are all there are (include/uapi/linux/securebits.h), and those of SECBIT_NOROOT and its lock.
const (
	securebits = 1<<8 - 1
	noRoot     = 1<<0 | 1<<1
)

// table is all that confines a process and what becomes of it where a program is started for that process, on this
// node or another one: a reason to refuse it, or steps that the new process takes before it executes the
// program, in this order.
var table = [...]struct {
	name    string
	refuses func(caller, own *Privileges) bool
	steps   func(s *Spec, c *Confinement, own owned) []sys.Call
}{
	{name: "a user namespace of its own", refuses: func(p, own *Privileges) bool { return p.UserNS != own.UserNS }},
	{name: "a network namespace of its own", refuses: func(p, own *Privileges) bool {
		// with it, it enters any other (setns(2))
		return p.NetNS != own.NetNS && p.Effective&(1<<unix.CAP_SYS_ADMIN) == 0
	}},
	{name: "a seccomp filter of its own",
		refuses: func(p, own *Privileges) bool { return p.Strict || p.Filters > own.Filters }},
	{name: "a Landlock domain", refuses: func(p, own *Privileges) bool { return p.Landlock && !own.Landlock }},
	{name: "a security label", refuses: func(p, own *Privileges) bool { return LabelConfines(p.Label, own.Label) }},
	{name: "inheritable capabilities", steps: func(_ *Spec, c *Confinement, own owned) []sys.Call {
		// none can be added once it is not in the bounding set
		return []sys.Call{capset(own.permitted, own.permitted, c.Inheritable&own.bounding)}
	}},
	{name: "the bounding set", steps: func(_ *Spec, c *Confinement, own owned) (drop []sys.Call) {
		for n := range uint64(64) {
			if own.bounding&^c.Bounding>>n&1 != 0 {
				drop = append(drop, prctl(unix.PR_CAPBSET_DROP, n))
			}
		}
		return drop
	}},
	{name: "user and groups", steps: func(s *Spec, _ *Confinement, _ owned) []sys.Call { return s.user() }},
	{name: "ambient capabilities", steps: func(_ *Spec, c *Confinement, own owned) []sys.Call {
		// back in effect for a user
		raise := []sys.Call{capset(own.permitted, own.permitted, c.Inheritable&own.bounding)}
		for n := range uint64(64) {
			if c.Ambient&own.permitted>>n&1 != 0 {
				raise = append(raise, prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_RAISE, n))
			}
		}
		return raise
	}},
	{name: "securebits", steps: func(_ *Spec, c *Confinement, _ owned) []sys.Call {
		return []sys.Call{prctl(unix.PR_SET_SECUREBITS, uint64(c.Securebits))}
	}},
	{name: "permitted and effective capabilities", steps: func(_ *Spec, c *Confinement, own owned) []sys.Call {
		return []sys.Call{capset(c.Effective&own.permitted, (c.Permitted|sys.Guard)&own.permitted,
			c.Inheritable&own.bounding)}
	}},
	{name: "no_new_privs", steps: func(_ *Spec, c *Confinement, _ owned) []sys.Call {
		if !c.NoNewPrivs {
			return nil
		}
		return []sys.Call{prctl(unix.PR_SET_NO_NEW_PRIVS, 1)}
	}},
}

// owned is the capabilities of the process that takes the steps.
type owned struct{ permitted, bounding uint64 }

// Confine is what a program has from p, of a process with the user uid that starts it, if own is of this process:
// nil if that is what each process of the user has. An error tells what cannot be passed on.
//
// The kernel shows the securebits to nobody else. That user 0 is not root (SECBIT_NOROOT) shows in its permitted
// capabilities; the others are what the caller says, which can only take away more.
func (p *Privileges) Confine(own *Privileges, uid, said uint32) (*Confinement, error) {
	for _, row := range table {
		if row.refuses != nil && row.refuses(p, own) {
			return nil, fmt.Errorf("the caller is confined by %s, which cannot be passed on", row.name)
		}
	}
	c := &Confinement{
		Inheritable: p.Inheritable, Permitted: p.Permitted, Effective: p.Effective, Bounding: p.Bounding,
		Ambient: p.Ambient, Securebits: said & securebits, NoNewPrivs: p.NoNewPrivs,
	}
	if uid == 0 && !p.NoNewPrivs && p.Bounding&^p.Permitted != 0 {
		c.Securebits |= noRoot
	}
	if !c.NoNewPrivs && c.Securebits == 0 && c.Ambient == 0 && c.Inheritable == own.Inheritable &&
		own.Bounding&^c.Bounding == 0 {
		return nil, nil
	}
	return c, nil
}

// LabelConfines tells whether a label of AppArmor or SELinux takes something away from who has it, if own is this
// process's.
func LabelConfines(label, own string) bool {
	return label != own && label != "" && !strings.Contains(label, "unconfined") &&
		!strings.HasSuffix(label, "(complain)")
}

// Steps are what a process of this one's user and capabilities, root's, does to have the user, the groups and the
// confinement of s, before it executes a program. Until then it keeps sys.Guard.
func (s *Spec) Steps() []sys.Call {
	if s.Confined == nil {
		return s.user()
	}
	c, own := *s.Confined, owned{sys.PermittedCaps(), sys.BoundingCaps()}
	if s.UID == 0 && c.NoNewPrivs && c.Permitted&sys.Guard == 0 {
		// Root's program gets what was permitted before, if that is in one of these: so the guard must not be.
		c.Bounding &^= sys.Guard
		c.Inheritable &^= sys.Guard
	}
	var steps []sys.Call
	for _, row := range table {
		if row.steps != nil {
			steps = append(steps, row.steps(s, &c, own)...)
		}
	}
	return steps
}

// user takes the user and groups. Who is not root any more keeps what is permitted, and has nothing of it in effect,
// until it executes a program (capabilities(7)).
func (s *Spec) user() []sys.Call {
	groups := make([]byte, 0, 4*len(s.Groups))
	for _, g := range s.Groups {
		groups = binary.NativeEndian.AppendUint32(groups, g)
	}
	uid, gid := uint64(s.UID), uint64(s.GID)
	return []sys.Call{
		prctl(unix.PR_SET_KEEPCAPS, 1),
		{Nr: unix.SYS_SETGROUPS, Args: [6]uint64{uint64(len(s.Groups))}, Mem: []sys.Memory{{Arg: 1, Data: groups}}},
		{Nr: unix.SYS_SETRESGID, Args: [6]uint64{gid, gid, gid}},
		{Nr: unix.SYS_SETRESUID, Args: [6]uint64{uid, uid, uid}},
	}
}

func prctl(args ...uint64) sys.Call {
	c := sys.Call{Nr: unix.SYS_PRCTL}
	copy(c.Args[:], args)
	return c
}

func capset(effective, permitted, inheritable uint64) sys.Call {
	head := binary.NativeEndian.AppendUint64(nil, unix.LINUX_CAPABILITY_VERSION_3) // and PID 0: itself
	var data []byte
	for _, shift := range [...]int{0, 32} {
		for _, set := range [...]uint64{effective, permitted, inheritable} {
			data = binary.NativeEndian.AppendUint32(data, uint32(set>>shift))
		}
	}
	return sys.Call{Nr: unix.SYS_CAPSET, Mem: []sys.Memory{{Arg: 0, Data: head}, {Arg: 1, Data: data}}}
}
