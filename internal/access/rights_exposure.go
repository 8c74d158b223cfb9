package access

// FindExposure is rules.Set.FindExposure for the rules in effect.
func (r *Rules) FindExposure(tenant, queue, filter string) string {
	if set := r.inEffect(); set != nil {
		return set.FindExposure(tenant, queue, filter)
	}
	return ""
}
