// Package chaos tests a cluster with fault injection. It runs nodes as local processes and keeps
// publishers and consumers busy on a queue while it kills, pauses and restarts nodes and partitions
// the network. It then checks for lost, duplicated and reordered messages. Messages on ordinary
// topics are checked too; see deliveryGuarantee.
//
// Each message is named LANE/NUMBER. A lane is a sequence of messages that have the same key and
// are sent one at a time, so they must be stored in order. Each message is resent until it is
// acknowledged. The message's name is also its dedup-id, so the broker must store the message
// exactly once even if it is resent. The broker reports the partition and offset in the PUBACK and
// in each delivery, and the checker verifies that these reports agree.
package chaos
