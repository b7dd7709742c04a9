package hostguard

import (
	"fmt"
	"os"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"
)

// ProtectCgroup makes writes to the host's sysctls fail with EPERM in a cgroup and below it, until it is removed.
func ProtectCgroup(cgroup *os.File) error {
	denied := []string{"net/netfilter/nf_hooks_lwtunnel"} // global, although every network namespace has the file
	if SharesPIDMax() {
		denied = append(denied, pidMax)
	}
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{Name: "ssi_sysctl", Type: ebpf.CGroupSysctl,
		AttachType: ebpf.AttachCGroupSysctl, Instructions: filter(denied, namespaced()), License: "Apache-2.0"})
	if err != nil {
		return fmt.Errorf("load the sysctl filter: %w", err)
	}
	defer func() { _ = program.Close() }()
	if err := link.RawAttachProgram(link.RawAttachProgramOptions{Target: int(cgroup.Fd()), Program: program,
		Attach: ebpf.AttachCGroupSysctl, Flags: unix.BPF_F_ALLOW_MULTI}); err != nil {
		return fmt.Errorf("attach the sysctl filter: %w", err)
	}
	return nil
}

// SharesPIDMax reports whether all PID namespaces have one pid_max, as they do before Linux 6.14. It goes by the
// version, because a probe would have to change the value.
func SharesPIDMax() bool {
	var major, minor int
	release, _ := os.ReadFile(sysctlDir + "kernel/osrelease") // an unknown kernel counts as old
	_, _ = fmt.Sscanf(string(release), "%d.%d", &major, &minor)
	return major < 6 || major == 6 && minor < 14
}

// filter returns a program that permits all reads, and writes to the sysctls that are allowed and not denied.
func filter(denied, allowed []string) asm.Instructions {
	const size = 64 // of the name on the stack; a longer name is truncated
	code := asm.Instructions{
		asm.LoadMem(asm.R4, asm.R1, 0, asm.Word), // bpf_sysctl.write
		asm.JEq.Imm(asm.R4, 0, "allow"),
		asm.Mov.Imm(asm.R4, 0),
	}
	for at := int16(-size); at < 0; at += 8 {
		code = append(code, asm.StoreMem(asm.RFP, at, asm.R4, asm.DWord))
	}
	code = append(code, asm.Mov.Reg(asm.R2, asm.RFP), asm.Add.Imm(asm.R2, -size), asm.Mov.Imm(asm.R3, size),
		asm.FnSysctlGetName.Call())
	match := func(names []string, verdict string) {
		for _, name := range names {
			next := verdict + " " + name
			if !strings.HasSuffix(name, "/") {
				name += "\x00"
			}
			for i, c := range []byte(name) {
				code = append(code, asm.LoadMem(asm.R0, asm.RFP, int16(i-size), asm.Byte),
					asm.JNE.Imm(asm.R0, int32(c), next))
			}
			code = append(code, asm.Ja.Label(verdict), asm.Mov.Imm(asm.R0, 0).WithSymbol(next))
		}
	}
	match(denied, "deny")
	match(allowed, "allow")
	return append(code, asm.Mov.Imm(asm.R0, 0).WithSymbol("deny"), asm.Return(),
		asm.Mov.Imm(asm.R0, 1).WithSymbol("allow"), asm.Return())
}
