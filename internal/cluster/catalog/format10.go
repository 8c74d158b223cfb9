package catalog

import (
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/internal/config"
)

// This file has the fields that only data format 10 wrote. Its commands and snapshots must still
// decode, and give the state that they gave then. No new command sets these fields.

// format10Create is part of CreateQueue.
type format10Create struct {
	// ByteQuota becomes QueueRecord.ByteQuota.
	ByteQuota config.Size `json:"byte_quota,omitempty"`
}

// format10JoinBacklog is part of JoinBacklog.
type format10JoinBacklog struct {
	// MaxOfTenant is JoinBacklog.MaxOfCreator for a change without a creator.
	MaxOfTenant int `json:"max_of_tenant,omitempty"`
}

// format10Apply is part of ApplyConfiguration.
type format10Apply struct {
	// Replaced holds, by key, the digests of the values that the new version replaces.
	Replaced map[string]string `json:"replaced,omitempty"`
}

// format10Configuration is part of Configuration.
type format10Configuration struct {
	// Replaced holds, by key, the digests of the values that were in effect earlier. The first
	// version that a later format writes removes it.
	Replaced map[string][]string `json:"replaced,omitempty"`
}

// addReplaced records the digests of a new version.
func (c *format10Configuration) addReplaced(digests map[string]string) {
	if len(digests) == 0 {
		c.Replaced = nil
		return
	}
	all := map[string][]string{}
	maps.Copy(all, c.Replaced)
	for key, digest := range digests {
		all[key] = append(slices.DeleteFunc(slices.Clone(all[key]), func(old string) bool { return old == digest }), digest)
	}
	c.Replaced = all
}
