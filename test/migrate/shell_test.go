package migrate_test

import (
	"strings"
	"testing"

	"ssi/test/harness"
)

// TestMigratedShell: the terminal's signals reach the foreground job of an interactive shell that has migrated, and
// no other job.
func TestMigratedShell(t *testing.T) {
	t.Parallel()
	c := startPatient(t, 3)
	s := c.OpenTerminal(1)
	expectStatus := func(want string) {
		t.Helper()
		s.Expect(`READY> $`)
		c.ExpectEqual("the job's status", s.Command("echo $?"), want+"\n")
	}
	const bash = "bash --norc --noprofile --noediting"
	s.Command(`/usr/bin/python3 -c 'import pty, sys; pty.spawn(sys.argv[1:])' ` + bash) // as under sshd
	for _, shell := range []string{"the session leader", "a shell in that shell"} {
		t.Log(shell)
		pid := strings.TrimSpace(s.Command("ulimit -c 0; echo $$"))
		c.Expect(nil, "for n in 2 3 2; do migrate $n "+pid+"; done", "(?s)(has moved.*){3}")
		s.Command("sleep 700 &")
		for key, status := range map[string]string{"\x03": "130", "\x1c": "131"} {
			s.Type("sleep 701 | sleep 701\n")
			c.WaitProcesses(2, "sleep 701", 2)
			s.Type(key)
			expectStatus(status)
		}

		s.Type("sed s/^/got-/\n")
		s.Type("one\n")
		s.Expect("got-one")
		s.Type("\x1a")
		s.Expect("Stopped")
		expectStatus("148")
		s.Type("fg\n")
		c.WaitStopped(2, "sed s/./got-/", false)
		s.Type("two\n")
		s.Expect("got-two")
		s.Type("\x03")
		expectStatus("130")

		interruptElsewhere(s, func() { expectStatus("130") })

		s.Type("half a line\x03")
		expectStatus("130")
		c.WaitProcesses(2, "sleep 700", 1)
		s.Command("{ kill $!; wait; } 2>/dev/null")
		c.Expect(nil, "migrate 1 "+pid, "has moved")
		s.Command(bash)
	}

	// A session leader does not leave while that would hang up an orphan.
	s.Type(`/usr/bin/python3 -c 'import pty, sys; pty.spawn(sys.argv[1:])' sh -c 'echo leader $$; read x; (sleep 703 &); read x'` + "\n")
	leader := s.Expect(`leader (\d+)\s`)
	c.Expect(nil, "migrate 2 "+leader, "has moved")
	s.Type("\n")
	c.WaitProcesses(2, "sleep 703", 1)
	c.ExpectStatus(nil, "migrate 3 "+leader, 1, "^$", "would stay behind and get SIGHUP")
	c.WaitProcesses(2, "sleep 703", 1)
}

// interruptElsewhere types ^C for jobs of a shell on node 2 that run on node 3, with their children.
func interruptElsewhere(s *harness.Terminal, interrupted func()) {
	s.Type("onnode 3 sh -c 'sleep 702; :' </dev/null\n")
	s.C.WaitProcesses(3, "sleep 702", 1)
	s.Type("\x03")
	interrupted()
	s.C.WaitProcesses(3, "sleep 702", 0)
}
