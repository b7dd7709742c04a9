package image

import (
	"os"
	"testing"

	"ssi/internal/inspect"
	"ssi/internal/testkit"
)

// eachSource runs a test with proc(5) alone, and with an Inspector if the kernel supports one.
func eachSource(t *testing.T, test func(t *testing.T, start func(t *testing.T, state string) *subject)) {
	program := compile(t, "state")
	inspectors := map[string]*inspect.Inspector{"proc": nil}
	if _, err := os.Stat("/sys/kernel/btf/vmlinux"); err == nil {
		inspectors["BPF"], err = inspect.Load()
		testkit.Must(t, err)
		defer inspectors["BPF"].Close()
	}
	for name, inspector := range inspectors {
		t.Run(name, func(t *testing.T) {
			test(t, func(t *testing.T, state string) *subject {
				s := startSubject(t, program, state, t.TempDir())
				s.inspector = inspector
				return s
			})
		})
	}
}

func TestStateIsRestored(t *testing.T) {
	eachSource(t, func(t *testing.T, start func(*testing.T, string) *subject) {
		for state, version := range map[string]byte{
			"nothing": 1, "login UID": 1, "empty session keyring": 1, "session keyring of a login": 1,
			"one-shot watches": 1, "executable memfd": 1, "directory named as removed": 1,
			"pidfds of exited processes": 1, "unlinked device": 1, "unlinked symbolic link": 1,
			"datagram of a closed peer": 1, "renumbered watches": 5, "credentials of threads": 5,
			"own namespaces": 1, "epoll in flight": 1, "files of an exited process": 5, "directory of an exited process": 5,
			"protection keys": 5, "NUMA policies": 5, "modes of a thread": 5, "future locks": 5, "signal-driven pipe": 5,
			"signal-driven inotify": 5, "removed directory": 5, "lock of a mapping": 5, "AIO contexts": 5,
			"lock of an executable mapping": 5, "lock that nobody can see": 1, "owner of a file": 5,
		} {
			t.Run(state, func(t *testing.T) {
				s := start(t, state)
				for range 2 {
					if got := s.move(nil); (got >= 5) != (version >= 5) {
						t.Errorf("the image has version %d, want %d", got, version)
					}
				}
				s.do("use")
			})
		}
	})
}

func TestStateIsRefused(t *testing.T) {
	eachSource(t, func(t *testing.T, start func(*testing.T, string) *subject) {
		for state, reason := range map[string]string{
			"freed protection key":            "which it has freed",
			"session key":                     "keys in its session keyring",
			"process key":                     "keys in a process keyring",
			"thread key":                      "keys in a thread keyring",
			"shared descriptors":              "shares its descriptor table with process",
			"shared directory":                "shares its working directory with process",
			"shared memory":                   "shares its address space with process",
			"time stamp counter":              "PR_SET_TSC",
			"descriptor table":                "modify_ldt",
			"dispatch":                        "PR_SET_SYSCALL_USER_DISPATCH",
			"one-shot watch of an empty pipe": "is not armed again",
			"watch of a file in flight":       "no longer open as descriptor 41",
			"foreign owner":                   "F_SETOWN",
			"mounts of an exited process":     "its process has exited",
			"foreign namespace":               "a namespace that the process is not in",
			"AIO request":                     "it has 1 AIO requests in flight",
			"watched directory":               "F_NOTIFY",
			"lock of an unlinked mapping":     "a lock that cannot be carried",
			"lock of a sibling":               "may share the lock",
			"lock of two mappings":            "the mapping that holds the lock is not known",
		} {
			t.Run(state, func(t *testing.T) {
				s := start(t, state)
				_, err := s.save()
				wantRefusal(t, err, reason)
				s.do("")
			})
		}
	})
}

func TestUnreadableSocketOptionIsRefused(t *testing.T) {
	s := startSubject(t, compile(t, "state"), "unreadable socket option", t.TempDir())
	var err error
	s.inspector, err = inspect.Load()
	testkit.Must(t, err)
	defer s.inspector.Close()
	_, err = s.save()
	wantRefusal(t, err, "SO_BUSY_POLL_BUDGET")
	s.do("")
}

func TestTargetLacksState(t *testing.T) {
	h := plainHost(t)
	for reason, thread := range map[string]*Thread{
		"NUMA policy":                   {Policy: &Policy{Mode: 2, Nodes: append(make([]byte, 127), 0x80)}},
		"cannot restore the warp drive": {Modes: map[string]int64{"warp drive": 1}},
	} {
		r := Restorer{host: h, Process: &Process{Machine: h.machine, Threads: []*Thread{thread}}}
		wantRefusal(t, r.checkMachine(), reason)
	}
}
