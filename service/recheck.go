package service

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

const recheckName = "ssi-recheck.service"

// recheckUnit runs after systemd has chosen the units of a boot, and before it starts ordinary services.
const recheckUnit = `[Unit]
Description=Load unit files that other nodes changed during boot
DefaultDependencies=no
Before=sysinit.target
[Service]
Type=oneshot
RemainAfterExit=yes
TimeoutStartSec=90
ExecStart=/bin/sh -c '"$$0" %s || exec systemctl daemon-reload' %s
`

// GenerateRecheck writes a unit to the generator directory dir that repeats Generate if its output is out of date.
// systemd loads unit files after its generators have run. A service that another node enables in between would have
// no placement condition, and would start on both nodes. The program exe must call CheckGenerated when given args.
func GenerateRecheck(dir, exe, args string) error {
	wants := filepath.Join(dir, "sysinit.target.wants")
	return errors.Join(
		os.WriteFile(filepath.Join(dir, recheckName), fmt.Appendf(nil, recheckUnit, args, quote(exe)), 0o644),
		os.MkdirAll(wants, 0o755),
		os.Symlink("../"+recheckName, filepath.Join(wants, recheckName)))
}

// CheckGenerated returns an error unless the last run of Generate has seen the current unit files.
func CheckGenerated() error {
	now, err := read("", false)
	if err == nil && now.Stamp != Stamp() {
		return errors.New("unit files have changed since systemd ran its generators")
	}
	return err
}
