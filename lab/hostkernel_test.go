package lab

import (
	"strings"
	"testing"
)

// TestHostKernel checks that a node cannot change the host's kernel. It changes nothing there even if it fails.
func TestHostKernel(t *testing.T) {
	l := start(t, Options{Nodes: 1})
	for _, c := range []struct{ name, script, want string }{
		{"writable files", `find /proc /sys/kernel /sys/module \( -path '/proc/[0-9]*' -o -path /proc/pressure \
-o -path /proc/sys/net -o -path /proc/sys/fs/mqueue \) -prune -o -type f -perm /222 -writable -print 2>/dev/null |
grep -Ev '^/proc/sys/kernel/(shm|msg|sem|hostname|domainname|ns_last_pid|pid_max)' | head -5`, ""},
		{"own settings", `cd /proc/sys; for f in kernel/shmmni net/core/somaxconn fs/mqueue/queues_max; do
echo 77 >$f; cat $f; done`, "77\n77\n77"},
		// The lab does not allow auto_msgmni, although it belongs to the IPC namespace and has no effect.
		{"another mount of proc", `unshare --mount-proc --ipc bash -c 'cd /proc/sys/kernel
echo 0 2>&1 >auto_msgmni | grep -o "not permitted"; echo 78 >shmmni; cat shmmni'`, "not permitted\n78"},
		{"binfmt_misc looks mounted", "! cd /proc/sys/fs/binfmt_misc 2>/dev/null || test -e register", ""},
		{"capabilities", "setpriv -d | grep bounding | grep -Eo 'sys_time|sys_module|sys_rawio|syslog|mac_admin' | cat", ""},
		{"user namespaces can mount proc", "unshare -Urpf --mount-proc readlink /proc/self", "1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := sh(t, l, 1, c.script); got != c.want {
				t.Errorf("%s\ngot  %q\nwant %q", c.script, got, c.want)
			}
		})
	}
}

func TestCgroupFlags(t *testing.T) {
	for mount, want := range map[string]string{
		"ro,nosuid shared:9 - cgroup2 cgroup2 rw,seclabel,nsdelegate,memory_recursiveprot": "nsdelegate memory_recursiveprot",
		"rw,relatime - cgroup2 cgroup2 rw":                                                 "",
		"rw - cgroup cgroup rw,cpu":                                                        "",
	} {
		if got := strings.Join(cgroupFlags("35 24 0:30 / /sys/fs/cgroup "+mount), " "); got != want {
			t.Errorf("%s: got %q, want %q", mount, got, want)
		}
	}
}
