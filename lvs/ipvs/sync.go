package ipvs

import (
	"errors"
	"fmt"
	"net/netip"
	"os"

	"github.com/mdlayher/genetlink"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// From linux/ip_vs.h.
const (
	newDaemon, delDaemon = 9, 10 // IPVS_CMD_
	attrDaemon           = 3     // IPVS_CMD_ATTR_DAEMON

	attrState, attrLink, attrSyncID, attrGroup6 = 1, 2, 3, 6 // IPVS_DAEMON_ATTR_

	master, backup uint32 = 1, 2 // IP_VS_STATE_

	// errNoSuch is the answer for a service or a daemon that is not there.
	errNoSuch = unix.ESRCH
)

// syncGroup4 is the kernel's default, and syncGroup6 its link-local counterpart.
const syncGroup4, syncGroup6 = "224.0.0.81", "ff02::e000:51"

const sysctls = "/proc/sys/net/ipv4/vs/"

// The seconds after which IPVS forgets an idle TCP connection. TCP sends its first keepalive after two hours.
const defaultIdleTime, idleTime = 15 * 60, 3 * 60 * 60

// Role is what this node does with its services.
type Role struct {
	Directs    bool // else it is a backup
	Masquerade bool // else direct routing
	Listens    bool // a director accepts Channel.Announce, as a backup does
	Channel
}

// SetRole makes this node the director or a backup. Connections that it knows stay.
func (k *Kernel) SetRole(r Role) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if r == k.role {
		return nil
	}
	k.role = Role{}
	if err := k.tune(r.Directs); err != nil {
		return fmt.Errorf("IPVS: %w", err)
	}
	if err := errors.Join(stopDaemon(master), stopDaemon(backup)); err != nil {
		return err
	}
	if !r.Directs || r.Listens {
		if err := startDaemon(backup, r.Channel); err != nil {
			return err
		}
	}
	if r.Directs {
		if err := startDaemon(master, r.Channel); err != nil {
			return err
		}
	}
	k.role = r
	return nil
}

func startDaemon(state uint32, ch Channel) error {
	if err := daemon(newDaemon, func(e *netlink.AttributeEncoder) error {
		e.Uint32(attrState, state)
		e.String(attrLink, ch.Link)
		e.Uint32(attrSyncID, uint32(ch.SyncID))
		if ch.IPv6 {
			e.Bytes(attrGroup6, netip.MustParseAddr(syncGroup6).AsSlice())
		}
		return nil
	}); err != nil {
		return fmt.Errorf("IPVS: start the sync daemon on %s: %w", ch.Link, err)
	}
	return nil
}

// tune changes the kernel's defaults; see Documentation/networking/ipvs-sysctl.rst.
func (k *Kernel) tune(directs bool) error {
	backupOnly := "1"
	if directs { // it applies whenever a backup daemon runs
		backupOnly = "0"
	}
	for _, s := range [...][2]string{
		{"backup_only", backupOnly},
		{"expire_nodest_conn", "1"}, // the clients of a dead server are reset, and do not wait
		// Backups hear of a connection by time. By packet count, they would forget a slow one.
		{"sync_refresh_period", "60"},
		{"sync_threshold", "0 0"},
	} {
		if err := os.WriteFile(sysctls+s[0], []byte(s[1]), 0); err != nil {
			return err
		}
	}
	timeouts, err := k.client.Config()
	if err != nil || timeouts.TCPTimeout != defaultIdleTime {
		return err
	}
	timeouts.TCPTimeout = idleTime
	return k.client.SetConfig(timeouts)
}

func stopDaemon(state uint32) error {
	if err := absent(daemon(delDaemon, func(e *netlink.AttributeEncoder) error {
		e.Uint32(attrState, state)
		return nil
	})); err != nil {
		return fmt.Errorf("IPVS: stop the sync daemon: %w", err)
	}
	return nil
}

// daemon gives a command about a sync daemon, for which the library has no call.
func daemon(command uint8, attributes func(*netlink.AttributeEncoder) error) error {
	e := netlink.NewAttributeEncoder()
	e.Nested(attrDaemon, attributes)
	data, err := e.Encode()
	if err != nil {
		return err
	}
	conn, err := genetlink.Dial(nil)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	family, err := conn.GetFamily("IPVS")
	if err != nil {
		return err
	}
	_, err = conn.Execute(genetlink.Message{Header: genetlink.Header{Command: command, Version: 1}, Data: data},
		family.ID, netlink.Request|netlink.Acknowledge)
	return err
}
