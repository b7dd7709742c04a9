package main

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"ssi/applet"
	"ssi/init/boot"
	"ssi/internal/keeper"
	"ssi/vproc/ptrace"
	"ssi/vproc/rexec"
	"ssi/vproc/spawn"
)

// Who tries a role by hand starts nothing.
func TestRolesByHand(t *testing.T) {
	var stdout, stderr bytes.Buffer
	call := func(args ...string) int {
		stdout.Reset()
		stderr.Reset()
		env := applet.System(append([]string{"ssi"}, args...), "test")
		env.Stdout, env.Stderr = &stdout, &stderr
		return applet.Main(env, table())
	}
	for _, e := range roleEntries() {
		if status := call(e.Name, "--help"); status != 0 || !strings.HasPrefix(stdout.String(), e.Name+" - ") || stderr.Len() > 0 {
			t.Errorf("%s --help: status %d, %q, %q", e.Name, status, &stdout, &stderr)
		}
	}
	for _, args := range [][]string{
		{"init", "--now"}, {"init", "6"}, {"boot", "now"}, {"getty"}, {"getty", "../x"}, {"initctl", "0"}, {"node", "--daemon"}, {"bootfiles", "-v"},
		{"mount", "/dev/sda1"}, {"spawn", "x"}, {"rexecd", "-d"}, {"session"}, {"linger"}, {"rexec-surrogate"},
	} {
		status := call(args...)
		if lines := strings.Count(stderr.String(), "\n"); status != applet.StatusUsage || lines != 1 && args[0] != "node" || stdout.Len() > 0 {
			t.Errorf("ssi %q: status %d, %q, %q", args, status, &stdout, &stderr)
		}
	}
}

// The role boot is for process 1 alone.
func TestBootByHand(t *testing.T) {
	for _, args := range [][]string{nil, {boot.ArgEnd}} {
		t.Setenv(keeper.RoleEnv, "")
		if mayBoot(args) {
			t.Errorf("boot %q would run", args)
		}
		t.Setenv(keeper.RoleEnv, "boot")
		if !mayBoot(args) {
			t.Errorf("boot %q does not run for process 1", args)
		}
	}
}

// What a program does to all processes reaches no role, unless that works for a user.
func TestRolesAreProtected(t *testing.T) {
	want := slices.Concat(keeper.LastingRoles(), keeper.PassingRoles(),
		[]string{"login", spawn.SessionRole, rexec.LingerRole, ptrace.SurrogateRole})
	var got []string
	for _, e := range roleEntries() {
		got = append(got, e.Name)
	}
	slices.Sort(want)
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("the roles are %q, and %q are known: see internal/keeper/roles.go", got, want)
	}
}
