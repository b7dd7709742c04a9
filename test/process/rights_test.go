package process_test

import (
	"strings"
	"testing"

	"ssi/test/harness"
)

// sandbox is a Python program that confines itself as its first argument says, and executes the remaining arguments.
const sandbox = `
import ctypes, os, struct, sys
libc = ctypes.CDLL(None, use_errno=True)
if sys.argv[1] == "permitted": # only CAP_KILL; the bounding set stays
    head = struct.pack("Ii", 0x20080522, 0)
    bad = libc.capset(head, struct.pack("6I", 32, 32, 0, 0, 0, 0)) or libc.prctl(38, 1, 0, 0, 0)
elif sys.argv[1] == "filter": # that allows everything
    code = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0x7fff0000))
    bad = libc.prctl(22, 2, ctypes.c_char_p(struct.pack("HxxxxxxP", 1, ctypes.addressof(code))), 0, 0)
elif sys.argv[1] == "landlock": # that scopes signals
    attr = ctypes.create_string_buffer(struct.pack("QQQ", 0, 0, 2))
    bad = libc.prctl(38, 1, 0, 0, 0) or libc.syscall(446, libc.syscall(444, attr, 24, 0), 0)
if bad: sys.exit(os.strerror(ctypes.get_errno()))
os.execvp(sys.argv[2], sys.argv[2:])`

// TestPrivilegesTravel: however a program is started on another node, it has the privileges that a local exec would
// give it, or is refused. The test covers each row of the table in internal/proc/confinement.go.
func TestPrivilegesTravel(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2)
	show := []string{"sh", "-c", "setpriv --dump; grep -E '^Cap(Inh|Prm|Eff|Amb)' /proc/self/status"}
	// A root process that has permanently lost CAP_SYS_PTRACE also loses it from its bounding set (sys.Guard).
	guard := strings.NewReplacer("sys_ptrace,", "")
	for _, confined := range []struct {
		row  string
		with []string
		not  string // why it is refused
	}{
		{"nothing", []string{"env"}, ""},
		{"the bounding set", []string{"setpriv", "--bounding-set", "-sys_admin,-net_raw"}, ""},
		{"inheritable capabilities", []string{"setpriv", "--inh-caps", "+net_raw"}, ""},
		{"user and groups", []string{"setpriv", "--reuid", "4242", "--regid", "4243", "--groups", "7,8"}, ""},
		{"ambient capabilities", []string{"setpriv", "--reuid", "4242", "--clear-groups", "--inh-caps", "+net_raw,+kill", "--ambient-caps", "+net_raw"}, ""},
		{"securebits", []string{"setpriv", "--securebits", "+noroot,+noroot_locked,+no_setuid_fixup_locked"}, ""},
		{"no_new_privs", []string{"setpriv", "--no-new-privs"}, ""},
		{"all of it", []string{"setpriv", "--no-new-privs", "--bounding-set", "-all", "--inh-caps", "-all"}, ""},
		{"permitted and effective capabilities", []string{"python3", "-c", sandbox, "permitted"}, ""},
		{"a seccomp filter of its own", []string{"python3", "-c", sandbox, "filter"}, "seccomp filter"},
		{"a Landlock domain", []string{"python3", "-c", sandbox, "landlock"}, "Landlock"},
		{"a network namespace of its own", []string{"unshare", "--net", "setpriv", "--reuid", "4242", "--clear-groups"}, "network namespace"},
		{"a network namespace that it can leave", []string{"unshare", "--net"}, ""},
		{"another root directory", []string{"unshare", "--mount", "sh", "-c",
			"mount --bind / /mnt && mount --bind /sbin/ssi /mnt/sbin/ssi && mount --rbind /run /mnt/run && mount -t proc proc /mnt/proc && exec chroot /mnt \"$@\"", "sh"}, ""},
		{"a user namespace of its own", []string{"unshare", "--user", "--map-root-user"}, "user namespace"},
	} {
		with := append(confined.with[:len(confined.with):len(confined.with)], show...)
		want := c.RunLogin(1, "", with...)
		for _, start := range []string{"onnode 2", "onnode -l 2", "onnode -l 1"} {
			args := append(append(confined.with[:len(confined.with):len(confined.with)], strings.Fields(start)...), show...)
			got := c.RunLogin(1, "", args...)
			switch {
			case confined.not != "":
				if got.Status == 0 || got.Stdout != "" || !strings.Contains(got.Stderr, confined.not) {
					t.Errorf("%s, %s: %+v, want a refusal", confined.row, start, got)
				}
			case confined.row == "permitted and effective capabilities" && got.Stdout == guard.Replace(want.Stdout):
			case got != want || want.Status != 0:
				t.Errorf("%s, %s:\n%s%swant:\n%s%s", confined.row, start, got.Stdout, got.Stderr, want.Stdout, want.Stderr)
			}
		}
	}
}

// TestScopeOfSignals: a process with a restricted signal scope cannot signal processes on other nodes, and a tracer
// that filters system calls is not bypassed.
func TestScopeOfSignals(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2)
	there := strings.TrimSpace(c.RunLogin(1, "", "onnode", "2", "sh", "-c", "sleep 600 >/dev/null 2>&1 & echo $!").Stdout)
	kill := []string{"sh", "-c", "kill -0 " + there + " || ssi kill -0 " + there}
	if r := c.RunLogin(1, "", kill...); r.Status != 0 {
		t.Fatalf("free: %+v", r)
	}
	if r := c.RunLogin(1, "", append([]string{"python3", "-c", sandbox, "landlock"}, kill...)...); r.Status == 0 || !strings.Contains(r.Stderr, "No such process") {
		t.Errorf("in a Landlock domain: %+v", r)
	}
	if r := c.RunLogin(1, "", "strace", "--seccomp-bpf", "-f", "-e", "trace=kill", "-o", "/dev/null", "sh", "-c", "kill -0 "+there); r.Status == 0 || !strings.Contains(r.Stderr, "not permitted") {
		t.Errorf("with a tracer that decides: %+v", r)
	}
	c.RunLogin(1, "", "kill", there)
}
