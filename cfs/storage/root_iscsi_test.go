package storage

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"ssi/cfs/iscsi"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

func TestLoginOf(t *testing.T) {
	table := api.Storage{Servers: []id.Node{3, 1}, Initiators: []string{"three", "one"}, Target: "t",
		Portals: []string{"10.0.0.1", "[fd00::1]:99"}}
	if got := fmt.Sprint(loginOf(table, 1)); got != "{one t [10.0.0.1:3260 [fd00::1]:99] }" {
		t.Errorf("node 1: %s", got)
	}
	if got := loginOf(table, 2); got.Target != "" {
		t.Errorf("a node that is no server: %v", got)
	}
}

func TestNeedsOfISCSI(t *testing.T) {
	for _, target := range []string{"", "t"} {
		modules, programs := Needs([]config.Storage{{Dir: "/", Kind: config.StorageShared, Target: target}})
		if want := target != ""; slices.Contains(modules, "iscsi_tcp") != want || slices.Contains(programs, iscsi.Daemon) != want {
			t.Errorf("target %q: %v, %v", target, modules, programs)
		}
	}
}

func TestSettingsMustBePrivate(t *testing.T) {
	path := testkit.WriteFile(t, t.TempDir()+"/iscsid.conf", "secret", 0o600)
	if text, err := readSettings(path); err != nil || string(text) != "secret" {
		t.Errorf("%q, %v", text, err)
	}
	testkit.Must(t, os.Chmod(path, 0o640))
	if _, err := readSettings(path); err == nil || !strings.Contains(err.Error(), "chmod 600") {
		t.Errorf("a file that the group can read: %v", err)
	}
}

func TestOnePath(t *testing.T) {
	sysfs := t.TempDir()
	for i, state := range []string{"blocked", "running", "running"} {
		dir := fmt.Sprint(sysfs, "/iscsi_session/session", i)
		for name, text := range map[string]string{"targetname": "t", "state": "LOGGED_IN",
			"device/target0/0:0:0:0/state": state, fmt.Sprint("device/target0/0:0:0:0/block/sd", i): ""} {
			testkit.WriteFile(t, dir+"/"+name, text, 0o600)
		}
	}
	for target, want := range map[string]string{"t": "/dev/sd1 /dev/copy", "": "/dev/sd0 /dev/sd1 /dev/sd2 /dev/copy"} {
		got := onePath([]string{"/dev/sd0", "/dev/sd1", "/dev/sd2", "/dev/copy"}, sysfs, api.Storage{Target: target})
		if strings.Join(got, " ") != want {
			t.Errorf("target %q: %v", target, got)
		}
	}
}
