package broker

import "github.com/millrace-mq/millrace/internal/store/feature"

// UseFeatureLevel sets the function that returns the cluster's feature level. It must be called
// before sessions are restored. Without it, the broker uses every feature.
func (b *Broker) UseFeatureLevel(level func() feature.Level) { b.featureLevel = level }

// Allows reports whether every node of the cluster supports a feature level. Once true, the result
// stays true.
func (b *Broker) Allows(level feature.Level) bool {
	return b.featureLevel == nil || b.featureLevel() >= level
}
