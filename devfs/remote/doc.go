// Package remote provides access to a device that is open on another node. Server runs on the node that owns the
// device, and File on the node that uses it. Server also lists its node's /dev.
//
// # Sessions
//
// Each open device is a session, with a number chosen by the opener. A session uses one stream at a time, which
// carries Open, Opened, and then requests and replies in any order (frame.go). If the stream breaks because either
// daemon was killed, File reconnects and resends unanswered requests. Server first waits for all requests from the
// previous stream to finish. PID 1 keeps the device open in the meantime.
//
// Disk reads and writes are idempotent. For other devices, Server keeps a journal, also stored by PID 1 (journal.go),
// so that a duplicate request gets the original reply. Reads and writes never sleep in the driver. The outcome is
// therefore unknown only if the daemon is killed during that one system call or during an ioctl; the request then
// fails with EIO.
//
// If the device's node dies, all operations fail with EIO. If a wait time is configured, the device is instead
// reopened when the node returns. Disk writes are synchronous in that mode, because a file system could not detect
// writes lost in that machine's cache.
//
// # Permissions
//
// Server opens and controls a device with the Caller's credentials. As on Linux, any process that has the device open
// may read and write.
//
// # Goroutines and locks
//
// File.Run reads replies in one goroutine. Server has one goroutine per stream and per request, which the stream
// handler waits for, and one per session, which Run waits for. session.turn is held while a stream is served, and is
// acquired before session.change. All other locks are leaf locks.
//
// # Limits
//
// A node allows maxSessions sessions, of which a non-root user may have maxOfUser. A session allows maxCalls
// concurrent requests of MaxStream or MaxDisk bytes. Users share maxThreads threads in drivers, and a listing has at
// most maxEntries entries. A session without a stream expires after orphanTime, except in a network outage.
//
// Server must never open a file outside /dev or pass a caller-chosen address to a driver.
package remote
