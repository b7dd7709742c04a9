package rpc

// Trimming is the feature by which a client can have the server discard the unused blocks of its disk.
const Trimming Features = 1 << 6

// Trim (Data, a TrimRange: Data, Count) does FITRIM for the start of a range. It returns the rest of the range, and
// the number of bytes discarded.
const Trim Op = 112

// TrimRange is struct fstrim_range of linux/fs.h. Its fields count bytes.
type TrimRange struct{ Start, Length, MinLength uint64 }

// FITRIM is the ioctl whose argument is a TrimRange.
const FITRIM = 0xc0185879
