// Package kinds registers every kind of connector. Import it for that effect.
package kinds

import (
	_ "github.com/millrace-mq/millrace/internal/connector/kafka"    // registers its kind
	_ "github.com/millrace-mq/millrace/internal/connector/mqtt"     // registers two kinds
	_ "github.com/millrace-mq/millrace/internal/connector/postgres" // registers its kind
	_ "github.com/millrace-mq/millrace/internal/connector/program"  // registers its kind
	_ "github.com/millrace-mq/millrace/internal/connector/webhook"  // registers its kind
)
