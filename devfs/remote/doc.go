// Package remote is a device that is open on another node: Server, where it is, and File, where it is used. Server
// also tells what its /dev has.
//
// # Sessions
//
// An open device is a session, whose number the opener chooses, and one stream at a time carries it: Open, Opened,
// then requests and their answers in any order (frame.go). When the stream breaks, because either role was killed,
// File makes another and sends again what had no answer; Server lets all of the stream before end first. PID 1 keeps
// the device open meanwhile.
//
// To read or write a disk twice does no harm. For other devices Server has a journal that PID 1 keeps, too
// (journal.go): a request that comes again gets the answer that it had. Reads and writes never sleep in the driver, so
// only a role that is killed within that one system call, or an ioctl, cannot know what was done: that is EIO.
//
// When the node dies, all fails with EIO; or, with a time to wait, the device is opened again when it is back. Writes
// to a disk are synchronous then: a file system would not know that some were lost in the cache of that machine.
//
// # Rights
//
// Server opens and commands a device as the Caller. As on Linux, who has it open may read and write.
//
// # Goroutines and locks
//
// File.Run is one, and reads the answers. Server has one for each stream and each request, which the handler of the
// stream waits for, and one for each session, which Run waits for. session.turn is held while a stream is served and
// comes first, session.change next; all other locks are leaves.
//
// # Limits
//
// maxSessions on a node, maxOfUser of a user but root; maxCalls under way in a session, of MaxStream or MaxDisk bytes;
// maxThreads in drivers; maxEntries in a listing. A session without a stream ends after orphanTime.
//
// Server must never open what is not below /dev, nor hand a driver an address that a caller has chosen.
package remote
