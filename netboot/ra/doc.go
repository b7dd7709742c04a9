// Package ra answers IPv6 router solicitations with an empty advertisement: no router, prefix or DHCPv6. Firmware
// that configures IPv6 as well as IPv4 (iPXE, UEFI) waits for an advertisement; without one, iPXE delays every boot
// by 16 s.
//
// ParseSolicitation and Advertisement implement the packet format (RFC 4861 sections 4.1, 4.2 and 6.1). Responder
// decides whether to answer, and Server drives it on a raw ICMPv6 socket bound to one interface. If a real router
// advertises, the responder stays silent: machines already get an answer, and a second could conflict with the
// router's flags and timers.
//
// Serve runs in the caller's goroutine and leaves no goroutine behind. There are no locks. Limits: Rate answers per
// second and maxPacket bytes per packet. The socket is opened in the network namespace of the thread that calls
// Listen.
//
// The package must never advertise a route, prefix or lifetime, or change a kernel setting: it does not make this
// machine a router.
package ra
