// Package resume carries a stream of frames between two programs across connection failures. Both sides continue on
// a new connection, and no frame is lost, duplicated or reordered.
//
// # Frames
//
// A frame consists of a kind (1 byte), a length (3 bytes, big-endian) and at most MaxData bytes of data. A frame
// whose kind has the Loose bit belongs to the connection rather than the stream: a relay may insert such frames, and
// they are not retransmitted. All other frames are numbered implicitly by their byte offset in the stream.
//
// # Reconnection
//
// Each side buffers sent data until the peer acknowledges it. Write blocks when Window bytes are unacknowledged. A
// new connection begins with a handshake, defined by the caller, in which both sides identify themselves and report
// how much they have received (Stream.Received). Stream.Attach then retransmits the missing data and resumes.
//
// # Goroutines and locks
//
// Any number of goroutines may write to a Stream, and one may read. A Stream occasionally starts a goroutine to send
// an acknowledgement, because a reader must never wait for a writer; Close waits for that goroutine. Stream.wmu is
// held while a frame is written. It is taken before Stream.mu, which is never held during I/O.
//
// A Stream must never acknowledge a frame that its reader has not received, or declare the peer dead: without a
// connection it waits until the caller attaches one or closes the Stream.
package resume
