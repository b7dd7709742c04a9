package drbd

import (
	"errors"
	"io/fs"
	"os"
	"strconv"
	"strings"
)

// States of a connection and of a disk: drivers/block/drbd/drbd_strings.c has the others.
const (
	StandAlone = "StandAlone" // it does not try to connect
	Connected  = "Connected"  // and no resync is under way
	SyncSource = "SyncSource"

	Diskless = "Diskless"
	Failed   = "Failed" // and about to be Diskless
	Outdated = "Outdated"
	UpToDate = "UpToDate"
)

// State is how a device is. The zero value is one that is down.
type State struct {
	Connection           string
	Primary, PeerPrimary bool
	Disk, PeerDisk       string
	Suspended            bool
	ResyncPaused         bool  // by this side, and the peer is connected
	DiskInUse            bool  // requests for the disk are queued or in flight
	FlushFailed          bool  // a flush of the disk's cache has failed, and DRBD has stopped flushing it
	OutOfSync            int64 // bytes
}

// IsUp reports whether it has a disk, a peer or a user.
func (s State) IsUp() bool { return s.Connection != "" }

// InSync reports whether both disks have all that was acknowledged.
func (s State) InSync() bool {
	return (s.Connection == Connected || strings.HasPrefix(s.Connection, "Verify")) &&
		s.Disk == UpToDate && s.PeerDisk == UpToDate
}

// Detached reports whether it is up, and has lost its disk.
func (s State) Detached() bool { return s.Disk == Diskless || s.Disk == Failed }

// States is those of all devices that are up.
func States() (map[Device]State, error) {
	text, err := os.ReadFile("/proc/drbd")
	if errors.Is(err, fs.ErrNotExist) { // the module is not loaded
		err = nil
	}
	return parseStates(string(text)), err
}

// State is that of one.
func (d Device) State() (State, error) {
	all, err := States()
	return all[d], err
}

// Backing returns the path of the attached disk, or "" if there is none.
func (d Device) Backing() string {
	disks, _ := os.ReadDir("/sys/block/drbd" + d.minor() + "/slaves") // missing while the device is down
	if len(disks) == 0 {
		return ""
	}
	return "/dev/" + disks[0].Name()
}

// parseStates reads what drivers/block/drbd/drbd_proc.c writes.
func parseStates(text string) map[Device]State {
	all := map[Device]State{}
	lines := strings.Split(text, "\n")
	for i, line := range lines[:len(lines)-1] {
		head, rest, _ := strings.Cut(line, ": cs:")
		minor, err := strconv.Atoi(strings.TrimSpace(head))
		words := strings.Fields(rest)
		if err != nil || len(words) < 4 {
			continue
		}
		s := State{Connection: words[0], Primary: strings.HasPrefix(words[1], "ro:Primary"),
			PeerPrimary: strings.HasSuffix(words[1], "/Primary"), Suspended: words[len(words)-1][0] == 's'}
		s.ResyncPaused = strings.Contains(words[len(words)-1], "u") &&
			(s.Connection == Connected || strings.HasPrefix(s.Connection, "PausedSync"))
		s.Disk, s.PeerDisk, _ = strings.Cut(strings.TrimPrefix(words[2], "ds:"), "/")
		_, local, counted := strings.Cut(lines[i+1], " lo:")
		s.DiskInUse = counted && !strings.HasPrefix(local, "0 ")
		s.FlushFailed = strings.Contains(lines[i+1], " wo:d ")
		_, behind, _ := strings.Cut(lines[i+1], " oos:")
		kib, _ := strconv.ParseInt(behind, 10, 54) // it is only shown
		s.OutOfSync = kib << 10
		all[Device(minor)] = s
	}
	return all
}
