package iscsi

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Sysfs is the directory of the kernel's device classes.
const Sysfs = "/sys/class"

// session is a login to one portal; see drivers/scsi/scsi_transport_iscsi.c.
type session struct {
	dir    string
	portal netip.AddrPort
	works  bool
}

func attribute(dir, name string) string {
	text, _ := os.ReadFile(filepath.Join(dir, name)) // the session may have just ended
	return strings.TrimSpace(string(text))
}

// sessions returns those with a target, oldest first.
func sessions(sysfs, target string) (all []session) {
	dirs, _ := filepath.Glob(sysfs + "/iscsi_session/session*") // the pattern is valid
	slices.SortStableFunc(dirs, func(a, b string) int { return len(a) - len(b) })
	for _, dir := range dirs {
		if attribute(dir, "targetname") != target {
			continue
		}
		conn := sysfs + "/iscsi_connection/connection" + strings.TrimPrefix(filepath.Base(dir), "session") + ":0"
		addr, _ := netip.ParseAddr(attribute(conn, "persistent_address")) // a host name matches no portal
		port, _ := strconv.ParseUint(attribute(conn, "persistent_port"), 10, 16)
		all = append(all, session{dir, netip.AddrPortFrom(addr, uint16(port)), attribute(dir, "state") == "LOGGED_IN"})
	}
	return all
}

// Paths returns the devices by which this machine reaches a logical unit, and the first of them that works, or "".
func Paths(sysfs, target string, lun int) (all []string, working string) {
	for _, s := range sessions(sysfs, target) {
		disks, _ := filepath.Glob(fmt.Sprintf("%s/device/target*/*:*:*:%d/block/*", s.dir, lun)) // it is valid
		for _, disk := range disks {
			all = append(all, "/dev/"+filepath.Base(disk))
			if working == "" && s.works && attribute(filepath.Dir(filepath.Dir(disk)), "state") == "running" {
				working = all[len(all)-1]
			}
		}
	}
	return all, working
}
