package install

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"net/netip"
	"strings"

	"ssi/internal/config"
)

const networkHead = `
# The network of this machine as it was when ssi was installed.
`

// releasedExample is the SHA-256 sum of the example configuration of release e6d5524d.
const releasedExample = "aac0a67d8a00087d4b071f6f38a55cdbe0eab2a2d6eb5169dd337006c21e563e"

// unedited reports whether a configuration is the example of this version or of the previous release.
func unedited(text []byte, o Options) bool {
	return bytes.Equal(text, o.Config) || fmt.Sprintf("%x", sha256.Sum256(text)) == releasedExample
}

// isExample reports whether the configuration is the example as a package brings it,
// in which nobody has written yet: it is as good as none.
func isExample(d *disk, o Options) (bool, error) {
	there, err := d.look(configFile)
	return err == nil && there.kind == kindFile && unedited(there.content, o), err
}

// configure is the configuration for a system without one: the example and, for
// this machine, the [[interface]] tables of its network. Notes tell about the
// network, which nobody else configures once ssi is init. c is the configuration
// that there will be.
func configure(d *disk, o Options) (text []byte, c config.Config, notes []string, err error) {
	root, _, note := sharedRoot(o)
	if text = o.Config; root != "" {
		text = []byte(strings.NewReplacer(
			"\n#root = \"local\"\n", fmt.Sprintf("\nroot = %q\n", root), "\n#machine.services = false\n",
			"\nmachine.services = true\n").Replace(string(text)) + o.Storage.toml())
	}
	there, err := d.look(configFile)
	if err != nil {
		return nil, c, nil, err
	}
	exists := there.kind == kindFile && !unedited(there.content, o)
	whole := string(text)
	if exists {
		if whole, err = config.Text(configFile, there.content); err != nil {
			return nil, c, nil, fmt.Errorf("nothing was changed: %w", err)
		}
	}
	if c, err = config.Parse(configFile, whole); err != nil {
		return nil, c, nil, fmt.Errorf("nothing was changed: %w", err)
	}
	if exists {
		if note, err = checkShared(o, c); err != nil {
			return nil, c, nil, err
		}
	}
	text, c, notes = keepNetwork(o, text, whole, c, exists)
	if note != "" {
		notes = append(notes, note)
	}
	return text, c, notes, nil
}

// keepNetwork is the rest of configure. whole is the text of c, which exists or else is text.
func keepNetwork(o Options, text []byte, whole string, c config.Config,
	exists bool) ([]byte, config.Config, []string) {
	if len(c.Interfaces) > 0 {
		return text, c, nil
	}
	const without = configFile + " has no [[interface]], and only ssi configures the network once it is init: "
	if o.Network == nil {
		return text, c, []string{without + "write one before you boot with ssi"}
	}
	n, err := o.Network()
	if err != nil {
		return text, c, []string{without +
			fmt.Sprintf("write one before you boot with ssi; cannot read the current network settings: %v", err)}
	}
	tables, notes := n.tables(addrOf(o.Addr))
	lines := tomlOf(tables)
	if len(tables) == 0 {
		return text, c, append(notes,
			without+"this machine has no address now that could be kept; write one before you boot with ssi")
	}
	whole = strings.TrimRight(whole, "\n") + "\n" + networkHead + "\n" + lines
	kept, err := config.Parse(configFile, whole)
	if err != nil {
		return text, c, append(notes,
			without+fmt.Sprintf("write one before you boot with ssi; the current settings cannot be kept: %v", err))
	}
	if exists {
		return text, c, append(notes, without+"add these lines to keep the current settings:"+indent(lines))
	}
	return []byte(whole), kept, append(notes,
		configFile+" keeps the current network settings; please review them:"+indent(lines))
}

// indent sets lines off from the text before them.
func indent(lines string) string {
	return strings.ReplaceAll("\n"+strings.Trim(lines, "\n"), "\n", "\n    ")
}

// addrOf is the address in HOST or HOST:PORT; invalid if it is a name, or nothing.
func addrOf(addr string) netip.Addr {
	a, _ := config.ParseAddress(addr)
	return a.IP
}
