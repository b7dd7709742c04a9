// Package nbd makes block devices by the kernel's driver nbd: Driver configures them over generic netlink
// (include/uapi/linux/nbd-netlink.h), and Serve answers what they ask on a socket (the transmission phase of the
// protocol, include/uapi/linux/nbd.h; there is no handshake).
//
// A device never takes its server for dead because that is slow. When its socket has ended it waits up to deadTime for
// another (Driver.Replace), and asks again for what had no answer within againTime.
//
// Goroutines: Serve has one for each request, maxRequests at most, and waits for them. Lock: one for its answers.
//
// Who serves a device must never wait for it in a goroutine that Serve waits for, and should say sys.FlushesIO.
package nbd
