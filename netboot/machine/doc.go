// Package machine maintains the table of machines that the cluster boots (OpenSSI's clustertab). It decides which
// machines may boot, with which node numbers, and which receive a join credential.
//
// # The table
//
// The table is stored in the registry under /sys/netboot. Each machine has a Machine record, keyed by its first MAC
// address, and a Boot record for its latest boot. A Book is the whole table in memory. An operator action edits a
// copy, and the difference is committed in one transaction. Each edit updates the key /sys/netboot/table by
// compare-and-swap, so no number, name, address or MAC is assigned twice. Boot records are updated individually,
// also by compare-and-swap. Book, decide and the edits are pure.
//
// # Admission
//
// The kernel command line, DHCP and the initramfs carry no secrets. At boot, a machine generates a key pair (HPKE,
// RFC 9180) and requests admission with its public key. It receives a join file encrypted to that key, with a
// one-time token for its node number that is valid for CredentialTTL. These rules apply:
//
//   - The first key presented within Window of a boot seen by the cluster's servers (Booted) is bound to that boot.
//     Requests with another key are refused and reported.
//   - The request must come from the address leased to the MAC. On the local segment, the neighbour table must show
//     the same MAC.
//   - During RenewWindow, a repeated request with the same key gets the same reply, or a new one if the token
//     expired unused.
//   - An unknown machine waits until it is approved.
//
// An eavesdropper therefore obtains only ciphertext. The protocol cannot detect an attacker on the same segment that
// spoofs both the MAC and the address of a machine and asks first; the real machine is then refused and reported.
// Nor can a booting machine authenticate the network.
//
// If the leader fails, a machine discovers the new boot server on its segment (find), as firmware does. Admission
// continues there, because the boot record and its key are in the registry.
//
// # Goroutines and locks
//
// Admission.Run is the only goroutine. It records DHCP and HTTP events until its context is canceled. Table.mu
// guards the cached Book, and Admission.mu the queue and the rate limiters; neither is held during a call. The
// package is safe for concurrent use.
//
// # Limits
//
// See the constants in limits.go. A write is attempted up to maxTries times.
//
// # Invariants
//
// The package must never log or store a token, or answer a request with data that is not encrypted to its key. Ask,
// Booted and Leased must never wait for the cluster, because the packet loops call them.
package machine
