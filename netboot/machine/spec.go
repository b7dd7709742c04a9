package machine

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// Kind is how a machine is booted.
type Kind string

// The kinds.
const (
	KindAuto     Kind = "auto"     // as its firmware asks
	KindIPXE     Kind = "ipxe"     // iPXE: HTTP
	KindPXELinux Kind = "pxelinux" // BIOS without iPXE
	KindUKI      Kind = "uki"      // UEFI without iPXE: one image
	KindHTTP     Kind = "http"     // UEFI HTTP boot
)

// Kinds lists them all.
func Kinds() []Kind { return []Kind{KindAuto, KindIPXE, KindPXELinux, KindUKI, KindHTTP} }

// Archs lists the architectures, by their Go names.
func Archs() []string { return []string{"amd64", "arm64"} }

// invalid is an error about what an operator wrote.
func invalid(format string, args ...any) error {
	return errno.New(errno.Invalid, "machine", 0, format, args...)
}

// set changes what c says. The number and the uniqueness of all else is Book's
// matter.
func (m *Machine) set(c api.MachineChange) error {
	if len(c.MACs) > 0 {
		macs, err := parseMACs(c.MACs)
		if err != nil {
			return err
		}
		m.MACs = macs
	}
	if c.Node != nil {
		if !c.Node.Valid() {
			return invalid("%d is not a node number: must be 1 to %d", *c.Node, id.MaxNode)
		}
		m.Node = *c.Node
	}
	for _, word := range []struct {
		field, given *string
		check        func(string) error
	}{{&m.Name, c.Name, checkName}, {&m.Class, c.Class, checkClass}, {&m.Arch, c.Arch, checkArch},
		{&m.Args, c.Args, checkArgs}} {
		if word.given == nil {
			continue
		}
		if err := word.check(*word.given); err != nil {
			return err
		}
		*word.field = *word.given
	}
	if c.Address != nil {
		addr, err := parseAddress(*c.Address)
		if err != nil {
			return err
		}
		m.Address = addr
	}
	if c.Boot != nil {
		kind := cmp.Or(Kind(*c.Boot), KindAuto)
		if !slices.Contains(Kinds(), kind) {
			return invalid("%.32q is not a boot method: use one of %s", *c.Boot, joinKinds())
		}
		m.Boot = kind
	}
	return nil
}

func joinKinds() string {
	var words []string
	for _, k := range Kinds() {
		words = append(words, string(k))
	}
	return strings.Join(words, ", ")
}

// changeOf is what a spec says, as a change.
func changeOf(s api.MachineSpec) api.MachineChange {
	c := api.MachineChange{MACs: s.MACs, Class: &s.Class, Arch: &s.Arch, Address: &s.Address, Boot: &s.Boot,
		Args: &s.Args}
	if s.Node != 0 {
		c.Node = &s.Node
	}
	if s.Name != "" {
		c.Name = &s.Name
	}
	return c
}

func parseMACs(texts []string) ([]MAC, error) {
	if len(texts) > MaxMACs {
		return nil, invalid("a machine can have at most %d MAC addresses", MaxMACs)
	}
	var macs []MAC
	for _, text := range texts {
		m, err := ParseMAC(text)
		if err != nil {
			return nil, invalid("%w", err)
		}
		if slices.Contains(macs, m) {
			return nil, invalid("MAC address %s is given twice", m)
		}
		macs = append(macs, m)
	}
	return macs, nil
}

func checkClass(s string) error {
	if len(s) > maxWord || strings.Trim(s, "abcdefghijklmnopqrstuvwxyz0123456789-_.") != "" {
		return invalid("%.64q is not a hardware class: use up to %d lower-case letters, digits, dots and dashes",
			s, maxWord)
	}
	return nil
}

func checkArch(s string) error {
	if s != "" && !slices.Contains(Archs(), s) {
		return invalid("%.32q is not a supported architecture: use one of %s", s, strings.Join(Archs(), ", "))
	}
	return nil
}

func parseAddress(s string) (netip.Addr, error) {
	if s == "" {
		return netip.Addr{}, nil
	}
	addr, err := config.ParseIP(s)
	if err != nil || !addr.Is4() || !addr.IsGlobalUnicast() {
		return netip.Addr{}, invalid("%.64q is not an IPv4 host address", s)
	}
	return addr, nil
}

// checkArgs takes words that mean the same on every command line of a kernel and
// in the scripts of the loaders, whose special characters it refuses. The
// command line is public: anyone on the network reads it.
func checkArgs(s string) error {
	if len(s) > MaxArgs {
		return invalid("the kernel arguments are longer than %d bytes", MaxArgs)
	}
	for _, r := range s {
		if r < ' ' || r > '~' || strings.ContainsRune("\"'`\\$;|&<>#{}", r) {
			return invalid("the kernel arguments contain %q, which some boot loaders treat specially", r)
		}
	}
	if strings.Contains(s, config.TokenPrefix) {
		return invalid("the kernel arguments contain a token, which anyone could read: remove it; " +
			"the machine gets its own credential when it boots")
	}
	return nil
}

// printable cuts what a machine says of itself to limit bytes of printable ASCII:
// it goes to terminals.
func printable(s string, limit int) string {
	b := make([]byte, 0, min(len(s), limit))
	for _, r := range s {
		if r < ' ' || r > '~' {
			r = '?'
		}
		if len(b) == limit {
			break
		}
		b = append(b, byte(r))
	}
	return string(b)
}

// defaultName is the name of a machine that has none of its own.
func defaultName(n id.Node) string { return fmt.Sprintf("node%d", n) }
