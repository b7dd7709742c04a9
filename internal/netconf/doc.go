// Package netconf configures this machine's network from the [[interface]] tables of its configuration, and
// maintains it while the node runs.
//
// The planner is pure: MakePlan compares the current State with the desired interfaces and leases, and returns the
// operations needed to reconcile them, if any. The driver reads the state over rtnetlink(7), applies the operations,
// runs the DHCP client (RFC 2131) and reports what it is waiting for. A Manager repeats this after every link,
// address or lease change, and every 30 s.
//
// The planner follows these rules:
//
//   - It changes only configured interfaces and the members of configured bonds. With none configured, it changes
//     nothing.
//   - An interface with configured addresses loses all other addresses, except those created by the kernel, floating
//     service addresses (TakeFloating), and those that carry cluster traffic (Options.InUse). The last kind stays
//     until it is unused, unless the configuration has address = ["none"].
//   - Addresses with a lifetime stay until a DHCP server answers, so a restarted node daemon recovers its lease.
//   - Routes added by ssi carry the protocol number RouteProtocol, and only those routes are ever removed. The
//     default route of an interface listed earlier takes precedence.
//
// A leased address has the lease's lifetime in the kernel, so it expires even if the node daemon is dead.
//
// Look returns the state of the links, and a Watcher reports when they go down or up. Both also work if another
// program configures the network.
//
// An address is probed for conflicts before use (RFC 5227, in 0.3 s) and declined if another machine has it. A link
// that comes back up requests its address again, because it may now be on another network.
//
// An address shared by several machines is assigned to their loopback interfaces (Accept), where the kernel does not
// advertise it. A Responder on one machine answers ARP for it.
//
// A second DHCP server could assign duplicate addresses, so it is logged when its offer is seen. The first server's
// address is used.
//
// resolv.conf is written only if it is missing, empty, a dangling link, or was written by ssi.
//
// Goroutines: Run is the main loop. It starts one goroutine per DHCP interface and those of two netlink
// subscriptions, and waits for them before it returns. Watcher.Run waits for its subscription's goroutine, and
// Responder.Close for the Responder's. Manager.mu guards only bookkeeping and is never held during a system call.
//
// Limits: internal/config limits interfaces, addresses and routes. A lease supplies at most 32 routes, one router
// and 3 name servers. At most MaxHealth links are reported, each with up to maxServers DHCP servers. A DHCP exchange
// times out after 15 s and is retried with backoff (2 to 30 s). A plan that failed or was undone is retried with
// backoff (0.04 to 10 s); other changes are handled after 20 ms.
//
// The package must never change an unconfigured interface, or trust DHCP data beyond what lease.go validates. It
// must never run in PID 1, because it parses network input.
package netconf
