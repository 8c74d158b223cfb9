// Package kafka is the kind of connector that produces to Kafka and consumes from it.
package kafka

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
)

func init() {
	driver.Register(config.KindKafka, driver.Kind{
		New:            func(c *driver.Instance) driver.Driver { return &connector{Instance: c} },
		ShowAddress:    driver.ShowWholeAddress,
		HasNamedTopics: true,
	})
}

// connector is the driver.Driver of a Kafka connector.
type connector struct {
	*driver.Instance
	spokeSCRAM256 atomic.Bool // Kafka accepted SCRAM-SHA-256 after it rejected SCRAM-SHA-512
}

// NewOpener implements driver.Driver.
func (c *connector) NewOpener(w driver.Sender) driver.Opener { return &kafkaOpener{c: c, w: w} }

// kafkaOpener opens the sinks of one sender.
type kafkaOpener struct {
	c          *connector
	w          driver.Sender
	batchLimit int // in bytes; 0 until a batch is too large
}
