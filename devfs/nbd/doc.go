// Package nbd creates block devices with the kernel's nbd driver. Driver configures them over generic netlink
// (include/uapi/linux/nbd-netlink.h). Serve answers their requests on a socket; it implements the protocol's
// transmission phase (include/uapi/linux/nbd.h) without a handshake.
//
// A device never treats a slow server as dead. When its socket closes, the device waits up to deadTime for a new
// socket (Driver.Replace), and resends unanswered requests within againTime.
//
// Serve starts one goroutine per request, up to maxRequests, and waits for them. One lock serialises its replies.
//
// A process that serves a device must never block on that device in a goroutine that Serve waits for. It should call
// sys.FlushesIO.
package nbd
