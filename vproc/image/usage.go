package image

func (s *Snapshot) takeUsage() error { return nil }

func (r *Restorer) setUsage() error { return nil }
