package cluster

// Ended is closed when this process has stopped taking part in the cluster. Run may still wait for the handlers of
// calls from other nodes.
func (c *Cluster) Ended() <-chan struct{} { return c.ended }
