package cfstest_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// serveSSH has an sshd of its own take each connection to a port of loopback, until the test ends. It returns the
// configuration of a client, which has the only key that is let in.
func serveSSH(t *testing.T) (config string) {
	sshd, dir := testkit.Program(t, "/usr/sbin/sshd"), t.TempDir()
	keygen := exec.Command(testkit.Program(t, "ssh-keygen"), "-q", "-t", "ed25519", "-N", "", "-f", dir+"/key")
	testkit.Must(t, keygen.Run())
	testkit.Must(t, os.MkdirAll("/run/sshd", 0o755)) // it wants that for its chroot
	testkit.WriteFile(t, dir+"/sshd", fmt.Sprintf("HostKey %s/key\nAuthorizedKeysFile %[1]s/key.pub\nStrictModes no\n"+
		"AuthenticationMethods publickey\nSubsystem sftp internal-sftp\nForceCommand internal-sftp\n", dir), 0o600)
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	testkit.Must(t, err)
	var all sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background()) // it ends after the mounts
	t.Cleanup(func() { l.Close(); cancel(); all.Wait() })
	all.Go(func() {
		for conn, err := l.AcceptTCP(); err == nil; conn, err = l.AcceptTCP() {
			all.Go(func() {
				defer conn.Close()
				if f, err := conn.File(); err == nil {
					defer f.Close()
					cmd := exec.CommandContext(ctx, sshd, "-i", "-f", dir+"/sshd")
					cmd.Stdin, cmd.Stdout = f, f
					cmd.Run() // its client tells of a failure
				}
			})
		}
	})
	public, err := os.ReadFile(dir + "/key.pub")
	testkit.Must(t, err)
	testkit.WriteFile(t, dir+"/known", "* "+string(public), 0o600)
	// The cipher is that of TLS.
	return testkit.WriteFile(t, dir+"/ssh", fmt.Sprintf("Port %d\nIdentityFile %s/key\nUserKnownHostsFile %[2]s/known\n"+
		"IdentitiesOnly yes\nIdentityAgent none\nBatchMode yes\nLogLevel fatal\nCiphers aes128-gcm@openssh.com\n",
		l.Addr().(*net.TCPAddr).Port, dir), 0o600)
}

// overSSH makes a directory, and mounts it by sshfs for each node.
func overSSH(t *testing.T, dir string) (s subject) {
	sshfs, config, base := testkit.Program(t, "sshfs"), serveSSH(t), t.TempDir()
	testkit.Must(t, os.MkdirAll(dir+"/here", 0o755))
	var running [benchNodes]*exec.Cmd
	point := func(node int) string { return fmt.Sprint(base, "/", node) }
	mount := func(t *testing.T, node int) {
		cmd := exec.Command(sshfs, "-f", "-F", config, "127.0.0.1:"+dir, point(node))
		cmd.Stderr = os.Stderr
		testkit.Must(t, cmd.Start())
		running[node], s.dirs[node] = cmd, point(node)+"/here"
		testkit.Eventually(t, "sshfs has mounted", func() bool { return errorOf(os.Stat(s.dirs[node])) == nil })
	}
	unmount := func(node int) {
		unix.Unmount(point(node), unix.MNT_FORCE|unix.MNT_DETACH)
		if cmd := running[node]; cmd != nil {
			cmd.Process.Kill()
			cmd.Wait()
		}
	}
	for node := range benchNodes {
		testkit.Must(t, os.Mkdir(point(node), 0o755))
		t.Cleanup(func() { unmount(node) })
		mount(t, node)
	}
	s.forget = func(t *testing.T, _ string) {
		unmount(1)
		mount(t, 1)
	}
	return s
}
