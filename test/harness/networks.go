package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vm"
)

// Network is a further segment of a site, on which node N has the address Prefix.N/24.
type Network struct {
	Name   string // of the segment and the interface
	Prefix string
	Role   string
	Tag    byte // in the MAC addresses
}

// SecondInterconnect returns the network that a site uses if "ic" fails.
func SecondInterconnect() Network {
	return Network{Name: "ic1", Prefix: "10.56.0", Role: config.RoleInterconnect, Tag: 0x56}
}

func (w Network) nic(n int) vm.NIC {
	return vm.NIC{Segment: w.Name, MAC: []byte{0x52, 0x54, 0, w.Tag, 0, byte(n)}}
}

// Card returns a change that connects node n to the network.
func (w Network) Card(n int) func(*vm.Spec) {
	return func(s *vm.Spec) { s.NICs = append(s.NICs, w.nic(n)) }
}

// Table returns the [[interface]] of node n.
func (w Network) Table(n int) string {
	return fmt.Sprintf("[[interface]]\nmac = %q\nname = %q\naddress = [\"%s.%d/24\"]\nrole = %q\n", w.nic(n).MAC,
		w.Name, w.Prefix, n, w.Role)
}

// Param returns the same as a kernel parameter.
func (w Network) Param(n int) string {
	return fmt.Sprintf("ssi.net=mac=%s,name=%s,address=%s.%d/24,role=%s", w.nic(n).MAC, w.Name, w.Prefix, n, w.Role)
}

// Configure adds the network to the ssi.toml of the first machine, for Site.Prepare.
func (w Network) Configure(root string) error {
	path := filepath.Join(root, config.Path)
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return os.WriteFile(path, []byte(strings.Replace(string(text), "[machine]", w.Table(1)+"[machine]", 1)), 0o644)
}

// FailFirstInterconnect makes its switch drop all frames, without a loss of carrier, and waits for the detours.
func (m *Machines) FailFirstInterconnect() {
	m.T.Helper()
	testkit.Must(m.T, m.Segment("ic").SetFault("", "", vm.Fault{Cut: true}))
	m.WaitOutput(m.First, "ssi status", "another one is in use")
}

// RepairFirstInterconnect undoes FailFirstInterconnect, and waits until the detours are gone.
func (m *Machines) RepairFirstInterconnect() {
	m.T.Helper()
	m.Segment("ic").ClearFaults()
	m.WaitOutput(m.First, "ssi status", "Nothing is wrong")
}
