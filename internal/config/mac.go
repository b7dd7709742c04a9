package config

import (
	"encoding/hex"
	"fmt"
	"net"
	"strings"
)

// ParseMAC reads the hardware address of an Ethernet interface as labels, firmware,
// switches and other systems write it: 52:54:00:77:00:02, 52-54-00-77-00-02,
// 5254.0077.0002, 5254-0077-0002, 525400770002, 52:54:0:77:0:2, in both cases. It
// refuses those that no interface has: zero, broadcast and other group addresses.
func ParseMAC(s string) (mac [6]byte, err error) {
	const hint = "is not a MAC address such as 52:54:00:77:00:02"
	if len(s) > 32 {
		return mac, fmt.Errorf("%.32q… %s", s, hint)
	}
	parts := strings.FieldsFunc(strings.TrimSpace(s), func(r rune) bool { return strings.ContainsRune(":-. ", r) })
	digits := 12 / max(len(parts), 1)
	for i, p := range parts {
		if len(p) < digits && len(parts) == 6 {
			parts[i] = "0" + p
		}
	}
	b, err := hex.DecodeString(strings.Join(parts, ""))
	ok := err == nil && len(b) == len(mac) &&
		(len(parts) == 1 || len(parts) == 2 || len(parts) == 3 || len(parts) == 6)
	for _, p := range parts {
		ok = ok && len(p) == digits
	}
	if !ok {
		return mac, fmt.Errorf("%q %s", s, hint)
	}
	mac = [6]byte(b)
	switch {
	case mac == [6]byte{}:
		return mac, fmt.Errorf("%s is the empty MAC address", net.HardwareAddr(b))
	case mac[0]&1 != 0: // the group bit
		return mac, fmt.Errorf("%s is a multicast address, not an interface address", net.HardwareAddr(b))
	}
	return mac, nil
}

// plainMAC is the address in the kernel's form, or s if it is none. What could be the
// name of an interface, such as 525400770002, stays one.
func plainMAC(s string) string {
	if mac, err := ParseMAC(s); err == nil && strings.ContainsAny(s, ":-.") {
		return net.HardwareAddr(mac[:]).String()
	}
	return s
}
