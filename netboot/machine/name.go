package machine

import (
	"net/netip"
	"strings"

	"ssi/internal/config"
)

// checkName accepts a host name (RFC 1123, section 2.1) that cannot be mistaken for a node number or an address.
func checkName(s string) error {
	_, notIP := netip.ParseAddr(s)
	if len(s) > maxName || notIP == nil || config.CheckDomain(s) != nil || config.CheckNodeName(s) != nil {
		return invalid("%.64q is not a valid machine name: use a host name of up to %d letters, digits, dashes "+
			`and dots, other than a number, an address or "best"`, s, maxName)
	}
	return nil
}

// nameArgs returns the kernel arguments that carry a name with capitals or dots, or "" for any other name.
//
// Release e6d5524d does not start with such a name in ssi.name, yet as the leader it would put it there. The stored
// record therefore has these arguments in front of the operator's, where they override that ssi.name.
func (m *Machine) nameArgs() string {
	if label := config.NameLabel(m.Name); label != m.Name {
		return "ssi.name=" + label + " " + config.ParamFullName + "=" + m.Name + " "
	}
	return ""
}

// KernelArgs returns the words that follow ssi.name on the machine's kernel command line.
func (m *Machine) KernelArgs() string { return m.nameArgs() + m.Args }

// stored returns the machine as the registry holds it.
func (m *Machine) stored() Machine {
	s := *m
	s.Args = m.KernelArgs()
	return s
}

// withoutNameArgs removes nameArgs from stored arguments, even if an older version has renamed the machine since.
func withoutNameArgs(args string) string {
	words := strings.SplitN(args, " ", 3)
	if len(words) == 3 && strings.HasPrefix(words[0], "ssi.name=") &&
		strings.HasPrefix(words[1], config.ParamFullName+"=") {
		return words[2]
	}
	return args
}
