package kafka

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/connector/progress"
)

// connect returns an authenticated Kafka client that uses extraOptions and opens its
// connections through the given progress.Meter. connect also returns the options that all
// clients of the connector share.
func (c *connector) connect(ctx context.Context, meter *progress.Meter, extraOptions ...kgo.Opt) (client *kgo.Client, common []kgo.Opt, err error) {
	// Kafka does not report which SCRAM credential a user has, so try both SHA-256 and SHA-512.
	for prefer256, attempt := c.spokeSCRAM256.Load(), 0; ; prefer256, attempt = !prefer256, attempt+1 {
		if common, err = c.kafkaOptions(meter, prefer256); err != nil {
			return nil, nil, err
		}
		if client, err = kgo.NewClient(slices.Concat(extraOptions, common)...); err != nil {
			return nil, nil, err
		}
		err = client.Ping(ctx)
		if err == nil {
			c.spokeSCRAM256.Store(prefer256)
			return client, common, nil
		}
		client.Close()
		if attempt > 0 || c.Settings.Username == "" || c.Settings.SASLMechanism != "" || !errors.Is(err, kerr.SaslAuthenticationFailed) && !driver.IsClosedByPeer(err) {
			return nil, nil, err
		}
	}
}

// kafkaOptions returns the options shared by all Kafka clients of the connector.
func (c *connector) kafkaOptions(meter *progress.Meter, prefer256 bool) ([]kgo.Opt, error) {
	var secure *tls.Config
	var err error
	if strings.HasPrefix(strings.ToLower(string(c.Settings.URL)), "kafkas") {
		if secure, err = c.TLSConfig(); err != nil {
			return nil, err
		}
	}
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, c.Settings.Timeout)
		defer cancel()
		conn, err := meter.Dial(ctx, network, address)
		if err != nil || secure == nil {
			return conn, err
		}
		settings := secure.Clone()
		settings.ServerName, _, _ = net.SplitHostPort(address)
		layer := tls.Client(conn, settings)
		if err := layer.HandshakeContext(ctx); err != nil {
			_ = conn.Close()
			return nil, err
		}
		return layer, nil
	}
	o := []kgo.Opt{
		kgo.SeedBrokers(c.Settings.Seeds()...), kgo.ClientID("millrace-" + c.Name), kgo.Dialer(dial), kgo.AllowAutoTopicCreation(),
		kgo.RequestTimeoutOverhead(max(c.Settings.Timeout, time.Second)), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		// Allow frequent metadata refreshes, because the client must refresh its metadata before it
		// can resume after a lost connection.
		kgo.MetadataMinAge(250 * time.Millisecond),
	}
	if c.Settings.Username == "" {
		return o, nil
	}
	// The library logs in on each new connection, so it must find a rotated password.
	readLogin := func(context.Context) (scram.Auth, error) {
		password, err := c.ReadPassword()
		return scram.Auth{User: c.Settings.Username, Pass: password}, err
	}
	all := []sasl.Mechanism{scram.Sha512(readLogin), scram.Sha256(readLogin), plain.Plain(func(ctx context.Context) (plain.Auth, error) {
		who, err := readLogin(ctx)
		return plain.Auth{User: who.User, Pass: who.Pass}, err
	})}
	if prefer256 {
		all[0], all[1] = all[1], all[0]
	}
	return append(o, kgo.SASL(slices.DeleteFunc(all, func(m sasl.Mechanism) bool {
		if c.Settings.SASLMechanism == "" {
			return m.Name() == "PLAIN" && secure == nil // PLAIN without TLS reveals the password
		}
		return !strings.EqualFold(m.Name(), c.Settings.SASLMechanism)
	})...)), nil
}

// checkKafkaTopics returns an error that names each topic that is missing or not accessible. Like a
// producer or consumer, it lets Kafka create missing topics if the cluster allows that. It also
// returns Kafka's description of the topics, if there is one.
func checkKafkaTopics(ctx context.Context, client *kgo.Client, names []string) ([]kmsg.MetadataResponseTopic, error) {
	request := kmsg.NewPtrMetadataRequest()
	request.AllowAutoTopicCreation = true
	for _, name := range names {
		request.Topics = append(request.Topics, kmsg.MetadataRequestTopic{Topic: &name})
	}
	// A topic that has just been created is reported as unknown for a moment.
	for attempt := 0; ; attempt++ {
		response, err := request.RequestWith(ctx, client)
		if err != nil {
			return nil, err
		}
		var problems []string
		for _, t := range response.Topics {
			if err := kerr.ErrorForCode(t.ErrorCode); err != nil && !errors.Is(err, kerr.LeaderNotAvailable) && t.Topic != nil {
				problems = append(problems, fmt.Sprintf("topic %s: %v", *t.Topic, err))
			}
		}
		if len(problems) == 0 {
			return response.Topics, nil
		}
		slices.Sort(problems)
		if attempt == 2 || !driver.SleepWithJitter(ctx, 300*time.Millisecond) {
			return response.Topics, errors.New(strings.Join(problems, "; "))
		}
	}
}

// Try connects to Kafka and checks the topics of all routes.
func (c *connector) Try(ctx context.Context) (string, error) {
	client, _, err := c.connect(ctx, new(progress.Meter))
	if err != nil {
		return "", err
	}
	defer client.Close()
	var names []string
	for _, r := range c.In {
		names = append(names, r.Filter)
	}
	for _, r := range c.Settings.OutRoutes() {
		names = append(names, r.Topic)
	}
	slices.Sort(names)
	names = slices.Compact(names)
	if c.IsDraft {
		return describeKafkaTopics(ctx, client, names)
	}
	_, err = checkKafkaTopics(ctx, client, names)
	return "connected to Kafka; topics found: " + strings.Join(names, ", "), err
}

// describeKafkaTopics is like checkKafkaTopics, but creates no topic. A missing topic is not an
// error, because Kafka may create it for the running connector.
func describeKafkaTopics(ctx context.Context, client *kgo.Client, names []string) (string, error) {
	request := kmsg.NewPtrMetadataRequest()
	for _, name := range names {
		request.Topics = append(request.Topics, kmsg.MetadataRequestTopic{Topic: &name})
	}
	response, err := request.RequestWith(ctx, client)
	if err != nil {
		return "", err
	}
	var missing []string
	for _, t := range response.Topics {
		switch err := kerr.ErrorForCode(t.ErrorCode); {
		case err == nil || t.Topic == nil || errors.Is(err, kerr.LeaderNotAvailable):
		case errors.Is(err, kerr.UnknownTopicOrPartition):
			missing = append(missing, *t.Topic)
		default:
			return "", fmt.Errorf("topic %s: %w", *t.Topic, err)
		}
	}
	if slices.Sort(missing); len(missing) > 0 {
		return "connected to Kafka; create these missing topics, unless Kafka creates topics automatically: " + strings.Join(missing, ", "), nil
	}
	return "connected to Kafka; topics found: " + strings.Join(names, ", "), nil
}
