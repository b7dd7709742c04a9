package cfstest_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// The addresses of MooseFS, which refuses 127.0.0.1 for a chunk server. They exist only in the network namespace of the
// benchmark. Clients reach the servers at mooseRelay.
const mooseServer, mooseRelay = "10.0.0.1", "10.0.1.1"

// site is a file system as some nodes see it.
type site struct {
	name  string
	dirs  []string
	stale time.Duration // for so long a node may miss the changes of another
}

// sameDir returns a site whose nodes all use one directory.
func sameDir(name, dir string, nodes int) site {
	s := site{name: name}
	for range nodes {
		s.dirs = append(s.dirs, dir)
	}
	return s
}

// runDaemon runs a program until the test ends.
func runDaemon(t *testing.T, name string, args ...string) {
	cmd := exec.Command(testkit.Program(t, name), args...)
	log, err := os.Create(t.TempDir() + "/log")
	testkit.Must(t, err)
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = log, log, &syscall.SysProcAttr{Pdeathsig: unix.SIGKILL}
	testkit.Must(t, cmd.Start())
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
		if text, _ := os.ReadFile(log.Name()); t.Failed() {
			t.Logf("%s:\n%s", name, text)
		}
		log.Close()
	})
}

// mountFUSE runs a program with a new mount point as its last argument, and returns that.
func mountFUSE(t *testing.T, name string, args ...string) string {
	point := t.TempDir()
	runDaemon(t, name, append(args, point)...)
	t.Cleanup(func() { unix.Unmount(point, unix.MNT_FORCE|unix.MNT_DETACH) })
	testkit.Eventually(t, name+" has mounted", func() bool {
		var st unix.Statfs_t
		return unix.Statfs(point, &st) == nil && st.Type == unix.FUSE_SUPER_MAGIC
	})
	return point
}

// overBindfs is the floor for any FUSE file system: one local mount with all of the kernel's caches, no extended
// attributes, and locks that stay in the kernel.
func overBindfs(t *testing.T, dir string, nodes int) site {
	testkit.Must(t, os.Mkdir(dir, 0o755))
	return sameDir("bindfs", mountFUSE(t, "bindfs", "-f", "--xattr-none", "-o",
		"kernel_cache,attr_timeout=3600,entry_timeout=3600,negative_timeout=3600", dir), nodes)
}

// overMooseFS runs a master and one chunk server in dir, and a client with the default caches for each node. It keeps
// one copy, has no trash and does not encrypt.
func overMooseFS(t *testing.T, dir string, nodes int, delay time.Duration) site {
	const common = "WORKING_USER = root\nWORKING_GROUP = root\nDATA_PATH = %s\n"
	master, chunks, host := dir+"/master", dir+"/chunks", mooseServer
	testkit.WriteFile(t, master+"/metadata.mfs", "MFSM NEW", 0o644)
	config := fmt.Sprintf(common+"EXPORTS_FILENAME = %s\nMATOCL_LISTEN_HOST = %s\n", master,
		testkit.WriteFile(t, master+"/exports", "* / rw,alldirs,admin,maproot=0:0\n", 0o644), mooseServer)
	if delay > 0 {
		host = mooseRelay
		config += "REMAP_BITS = 24\nREMAP_SOURCE_IP_CLASS = 10.0.0.0\nREMAP_DESTINATION_IP_CLASS = 10.0.1.0\n"
		for _, port := range []string{":9421", ":9422"} {
			cfstest.Forward(t, mooseRelay+port, mooseServer+port, delay)
		}
	}
	runDaemon(t, "mfsmaster", "-f", "-c", testkit.WriteFile(t, master+"/config", config, 0o644))
	testkit.Eventually(t, "the master listens", func() bool {
		conn, err := net.Dial("tcp", mooseServer+":9421")
		return err == nil && conn.Close() == nil
	})
	testkit.Must(t, os.MkdirAll(chunks+"/disk", 0o755))
	config = fmt.Sprintf(common+"HDD_CONF_FILENAME = %s\nMASTER_HOST = %s\nCSSERV_LISTEN_HOST = %[3]s\n", chunks,
		testkit.WriteFile(t, chunks+"/disks", chunks+"/disk\n", 0o644), mooseServer)
	runDaemon(t, "mfschunkserver", "-f", "-c", testkit.WriteFile(t, chunks+"/config", config, 0o644))
	s := site{name: "MooseFS", stale: 1100 * time.Millisecond}
	for range nodes {
		s.dirs = append(s.dirs, mountFUSE(t, "mfsmount", "-f", "-H", host))
	}
	testkit.Must(t, exec.Command(testkit.Program(t, "mfssettrashtime"), "0", s.dirs[0]).Run())
	testkit.Eventually(t, "the chunk server has registered", func() bool {
		var st unix.Statfs_t
		return unix.Statfs(s.dirs[0], &st) == nil && st.Bavail > 0
	})
	return s
}
