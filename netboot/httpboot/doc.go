// Package httpboot serves kernels, initramfs images, scripts and EFI programs to booting machines over HTTP/1.1. It
// supports GET and HEAD, ranges (RFC 9110 14), resumption (If-Range; the ETag is the content's SHA-256) and
// persistent connections, and sends host files with sendfile(2). Content-Length and Content-Type are always set, as
// UEFI HTTP boot requires (UEFI 2.10, 24.7.3).
//
// A request path is matched literally against the names in a Files (the boot tree) and is never used as a file
// system path. Unknown names go to the Dynamic hook, which generates per-machine scripts and messages.
//
// # Goroutines and locks
//
// One goroutine accepts connections, and each connection has its own. Close closes the connections and waits for the
// goroutines. listener.mu guards the connection counts and is never held while blocking.
//
// # Limits
//
// Connections beyond Limits.Connections in total or Limits.PerClient per address are closed immediately. A request
// header has at most MaxHeader bytes and must arrive within Limits.Header. A request has at most MaxPath bytes of
// path, MaxBody bytes of body and MaxRanges ranges. The idle timeout is Limits.Idle. A client that does not read
// each writeChunk bytes within Limits.Chunk is disconnected.
//
// Clients are unauthenticated, so all input is untrusted. The package must never serve a secret, or wait for a
// client while holding a lock.
package httpboot
