package config

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"ssi/internal/proc"
)

const (
	// BootIface is the name in a ssi.net parameter of the interface that the
	// machine booted from.
	BootIface = "boot"

	// ParamFullName is the kernel parameter with a node name whose NameLabel is in ssi.name.
	ParamFullName = "ssi.fullname"

	maxParams = 512 // words of a command line; the kernel takes 2,048 bytes
)

// Words splits a kernel command line, and drops its double quotes.
func Words(cmdline string) []string {
	words := proc.KernelWords(cmdline)
	for i, w := range words {
		words[i] = strings.ReplaceAll(w, `"`, "")
	}
	return words
}

// FromParams is the configuration of a machine that was booted over the
// network: the defaults and what the words KEY=VALUE of its kernel command line
// say. It understands these keys and leaves all others to others:
//
//	BOOTIF=01-52-54-00-12-34-56  the interface it booted from (pxelinux, IPAPPEND 2)
//	ssi.bootif=52:54:00:12:34:56 the same
//	ssi.net=SETTING,SETTING,...  an interface, as an [[interface]] table; may be repeated
//	ssi.name= ssi.addr= ssi.listen= ssi.log_level= ssi.classes=A,B ssi.capable=
//	ssi.interconnect=A,B ssi.time=SERVER,SERVER ssi.services= ssi.log_format= ssi.rack=
//
// The settings of ssi.net are name, mac, driver, address, gateway, dns, mtu,
// role, vlan (its id), parent, bond (its mode), member, miimon, primary and
// lacp_rate, each as NAME=VALUE; address, dns and member may be repeated.
// name=boot stands for the interface the machine booted from; so does an
// ssi.net that says nothing else which interface it is about.
//
// Without ssi.net the interface it booted from gets its address by DHCP and is
// the interconnect; when that is unknown, every interface is asked.
func FromParams(words []string) (Config, error) {
	fail := func(key string, err error) (Config, error) {
		return Config{}, &Error{File: "kernel command line", Text: key + ": " + err.Error()}
	}
	c := Default()
	boot, fullName := "", ""
	var nets []string
	texts := map[string]*string{"ssi.name": &c.Name, "ssi.addr": &c.Addr, "ssi.listen": &c.Listen,
		"ssi.log_level": &c.LogLevel, "ssi.log_format": &c.LogFormat, "ssi.rack": &c.Rack, ParamFullName: &fullName}
	lists := map[string]*[]string{"ssi.classes": &c.Classes, "ssi.interconnect": &c.Interconnect,
		"ssi.time": &c.Time.Servers}
	flags := map[string]*bool{"ssi.capable": &c.Capable, "ssi.services": &c.Machine.Services}
	for _, word := range words[:min(len(words), maxParams)] {
		key, value, _ := strings.Cut(word, "=")
		var err error
		switch {
		case key == "BOOTIF" || key == "ssi.bootif":
			boot, err = bootMAC(value)
		case key == "ssi.net":
			nets = append(nets, value)
		case texts[key] != nil:
			*texts[key] = value
		case lists[key] != nil:
			*lists[key] = list(value)
		case flags[key] != nil:
			if *flags[key], err = strconv.ParseBool(value); err != nil {
				err = fmt.Errorf("%q: must be true or false", value)
			}
		}
		if err != nil {
			return fail(key, err)
		}
	}
	for _, value := range nets {
		n, err := parseNet(value, boot)
		if err != nil {
			return fail("ssi.net="+value, err)
		}
		c.Interfaces = append(c.Interfaces, n)
	}
	if len(nets) == 0 {
		c.Interfaces = []Interface{bootInterface(boot, len(c.Interconnect) == 0)}
	}
	if NameLabel(fullName) == c.Name {
		c.Name = fullName
	}
	c.normalize()
	if path, err := c.check(); err != nil {
		return fail(paramOf(path), err)
	}
	return c, nil
}

// bootInterface is how the interface a machine booted from is configured when
// nothing else is said.
func bootInterface(mac string, interconnect bool) Interface {
	if mac == "" {
		return Interface{Driver: "*", Address: []string{AddressDHCP}}
	}
	n := Interface{MAC: mac, Address: []string{AddressDHCP}}
	if interconnect {
		n.Role = RoleInterconnect
	}
	return n
}

// paramOf is how a command line calls the setting of a path.
func paramOf(path string) string {
	head, rest, table := strings.Cut(plain(path), ".")
	switch {
	case head == "interface" && table:
		return "ssi.net: " + rest
	case head == "interface":
		return "ssi.net"
	case head == "time":
		return "ssi.time"
	}
	return "ssi." + head
}

// bootMAC reads what a boot loader tells about the interface it used: a MAC
// address, with - or :, with or without its hardware type in front.
func bootMAC(s string) (string, error) {
	mac := strings.ToLower(strings.ReplaceAll(s, "-", ":"))
	if len(mac) == 20 {
		mac = strings.TrimPrefix(mac, "01:")
	}
	return mac, checkMAC(mac)
}

func list(s string) []string {
	return slices.DeleteFunc(strings.Split(s, ","), func(v string) bool { return v == "" })
}

// parseNet reads the settings of one ssi.net.
func parseNet(text, boot string) (Interface, error) {
	var n Interface
	var vlan VLAN
	var bond Bond
	texts := map[string]*string{
		"name": &n.Name, "mac": &n.MAC, "driver": &n.Driver, "gateway": &n.Gateway, "role": &n.Role,
		"parent": &vlan.Parent, "bond": &bond.Mode, "primary": &bond.Primary, "lacp_rate": &bond.LACPRate,
	}
	lists := map[string]*[]string{"address": &n.Address, "dns": &n.DNS, "member": &bond.Members}
	once := map[string]bool{}
	for _, setting := range list(text) {
		key, value, found := strings.Cut(setting, "=")
		if !found {
			return n, fmt.Errorf("%q is not NAME=VALUE", setting)
		}
		if once[key] && lists[key] == nil {
			return n, fmt.Errorf("%s is listed twice", key)
		}
		once[key] = true
		var err error
		switch {
		case texts[key] != nil:
			*texts[key] = value
		case lists[key] != nil:
			*lists[key] = append(*lists[key], value)
		case key == "mtu":
			n.MTU, err = number10(value, 576, 65535)
		case key == "vlan":
			vlan.ID, err = number10(value, 1, 4094)
		case key == "miimon":
			bond.Miimon, err = number10(value, 10, 100)
		default:
			return n, fmt.Errorf("there is no setting %q; "+
				"the settings are: name, mac, driver, address, gateway, dns, mtu, role, vlan, parent, bond, member, "+
				"miimon, primary, lacp_rate", key)
		}
		if err != nil {
			return n, fmt.Errorf("%s: %w", key, err)
		}
	}
	if once["vlan"] || once["parent"] {
		n.VLAN = &vlan
	}
	if once["bond"] || once["member"] {
		n.Bond = &bond
	}
	if n.Name == BootIface || n.Name == "" && n.MAC == "" && n.Driver == "" && n.VLAN == nil && n.Bond == nil {
		if boot == "" {
			return n, errors.New("the boot loader did not identify the boot interface (BOOTIF=): give name= or mac=")
		}
		n.Name, n.MAC = "", boot
	}
	return n, nil
}

func number10(s string, low, high int) (int, error) {
	v, err := strconv.Atoi(s)
	if err != nil || v < low || v > high {
		return 0, fmt.Errorf("%q: must be a number from %d to %d", s, low, high)
	}
	return v, nil
}
