package connector

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/config"
)

func init() {
	kinds[config.KindKafka] = kind{
		newDriver:      func(c *connector) driver { return &kafkaDriver{c: c} },
		showAddress:    showWholeAddress,
		hasNamedTopics: true,
	}
}

// kafkaDriver is the driver of a Kafka connector.
type kafkaDriver struct {
	c             *connector
	spokeSCRAM256 atomic.Bool // Kafka accepted SCRAM-SHA-256 after it rejected SCRAM-SHA-512
}

func (d *kafkaDriver) newOpener(ps *partitionSender) sinkOpener {
	return &kafkaOpener{driver: d, ps: ps}
}

// kafkaOpener opens the sinks of one sender.
type kafkaOpener struct {
	driver     *kafkaDriver
	ps         *partitionSender
	batchLimit int // in bytes; 0 until a batch is too large
}
