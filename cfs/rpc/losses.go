package rpc

// Losses is the feature by which all nodes learn of lost changes.
//
// The server identifies the latest loss in the file system in Attr.Version of the root in its answer to Hello, and in
// Count of its answer to Ready and of the News of a checkpoint. If it refuses a session, Count is its boot.
const Losses Features = 1 << 5

// ReportLoss (File, Offset) tells the server that the client has lost acknowledged changes to a file. Offset is not
// zero and identifies the loss; see Confirms.
const ReportLoss Op = 96
