package cfstest

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"
)

const (
	namespaceEnv = "SSI_TEST_CFS_NAMESPACE" // the mount namespace that Enter has made
	roleEnv      = "SSI_TEST_CFS_ROLE"      // a spec, in the parent and the daemons
	self         = "/proc/self/exe"
	parentNode   = -1
)

// spec tells a process of a cluster what it is.
type spec struct {
	Options
	Base      string // the directory of the cluster
	Node      int    // parentNode, Server or a client
	Boot      int    // counts the power cuts of the server
	Cert, Key []byte // of the server, with TLS
}

func (s spec) export() string         { return s.Base + "/export" }
func (s spec) twin() string           { return s.Base + "/twin" }
func (s spec) dir(node int) string    { return s.Base + "/node" + strconv.Itoa(node) }
func (s spec) socket(node int) string { return s.dir(node) + ".sock" }
func (s spec) log(node int) string    { return s.dir(node) + ".log" }

// command is the process that s describes.
func (s spec) command() (*exec.Cmd, error) {
	text, err := json.Marshal(s)
	cmd := exec.Command(self)
	cmd.Args[0] = "cfstest " + name(s.Node)
	cmd.Env = append(os.Environ(), roleEnv+"="+string(text), "GOTRACEBACK=all",
		"GORACE=halt_on_error=1 atexit_sleep_ms=0")
	return cmd, err
}

func name(node int) string {
	switch node {
	case parentNode:
		return "parent"
	case Server:
		return "server"
	}
	return "client " + strconv.Itoa(node)
}

// Main is the TestMain of a package that calls Start.
func Main(m *testing.M) {
	Enter()
	os.Exit(m.Run())
}

// Enter is the first half of Main. It returns in the process of the tests only: in a private mount namespace, if one
// can be had.
func Enter() {
	if text := os.Getenv(roleEnv); text != "" {
		if err := play(text); err != nil {
			fmt.Fprintf(os.Stderr, "%s: %v\n", os.Args[0], err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	if private() {
		return
	}
	// Only this thread gets the namespace, and execve(2) makes it the only one.
	runtime.LockOSThread()
	if unix.Unshare(unix.CLONE_NEWNS) != nil {
		runtime.UnlockOSThread()
		return // Start says why it skips
	}
	err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")
	if err == nil {
		err = os.Setenv(namespaceEnv, namespace("thread-self"))
	}
	if err == nil {
		err = unix.Exec(self, os.Args, os.Environ())
	}
	fmt.Fprintf(os.Stderr, "enter a private mount namespace: %v\n", err)
	os.Exit(1)
}

// namespace names the mount namespace of a directory of /proc; it is "" if the process is gone.
func namespace(process string) string {
	link, _ := os.Readlink("/proc/" + process + "/ns/mnt")
	return link
}

func private() bool {
	made := os.Getenv(namespaceEnv)
	return made != "" && made == namespace("self")
}

func play(text string) error {
	var s spec
	if err := json.Unmarshal([]byte(text), &s); err != nil {
		return fmt.Errorf("%s: %w", roleEnv, err)
	}
	if s.Node == parentNode {
		return runParent(s)
	}
	return runDaemon(s)
}
