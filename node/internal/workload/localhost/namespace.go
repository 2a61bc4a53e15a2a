package localhost

// Namespace returns the namespace that was passed to [Ports.Enter], or nil while the command does not run.
func (ps *Ports) Namespace() Namespace {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.namespace
}
