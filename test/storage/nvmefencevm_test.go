package storage_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"ssi/internal/vmtest"
	"ssi/test/harness"
)

const hostNQN = "/etc/nvme/hostnqn"

// installLater installs packages, which must leave each node its own identities.
func (s *sanSite) installLater(names string) {
	s.T.Helper()
	identities := func() (all []string) {
		for n := 1; n <= 2; n++ {
			all = append(all, strings.Fields(s.on(n, fmt.Sprintf("echo $(grep -hv ^# %s %s %s)", iscsiName, hostID, hostNQN)))...)
		}
		return all
	}
	before := identities()
	s.Must(s.First, "DEBIAN_FRONTEND=noninteractive apt-get install -qy "+names+" </dev/null")
	if after := identities(); !slices.Equal(before, after) || len(slices.Compact(slices.Sorted(slices.Values(after)))) != 6 {
		s.T.Errorf("the identities of both nodes were %q, and are %q", before, after)
	}
}

// TestMachinesNVMeFencing: the initiators are installed in a running cluster. An NVMe server that stood still is fenced.
func TestMachinesNVMeFencing(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	const packages = "nvme-cli open-iscsi"
	s := startTwo(t, harness.Site{Udev: true, Packages: []string{packages}, Prepare: func(root string) error {
		return vmtest.PrepareRoot(root, map[string]string{hostID: "608b9886-b1e5-4d1f-a471-386b013f63d4\n"})
	}}, hostID)
	s.san = s.NVMe("ic", s.image)
	s.installLater(packages)
	s.connect(1)
	s.connect(2)
	s.on(1, "mkfs.ext4 -q "+nvmeDisk+"; mkdir /srv/d; mount "+nvmeDisk+" /srv/d")
	s.reservedBy(1)
	s.startCounting()
	s.moveToSecond()
	s.reservedBy(2)
	s.second.Pause()
	s.reservedBy(1)
	s.goesOn()
	s.second.Resume()
	s.waitOn(2, "dd if=/dev/zero of="+nvmeDisk+" bs=4K count=1 oflag=direct", "Invalid exchange")
	s.endCounting()
	s.Must(s.First, "umount /srv/d")
	s.waitOn(1, "nvme resv-report -e "+nvmeDisk+` | tr -d " "`, "regctl:0")
	checkImage(t, s.image)
}
