name: idle
about: 10,000 idle clients; measures memory per client, connection rate and ping latency
kind: idle
clients: 10000
keep_alive: 60
duration: 15s
---
name: connect
about: 64 concurrent clients repeatedly connect, subscribe and disconnect
kind: connect
clients: 64
warm_up: 1s
duration: 10s
---
name: fanout
about: one publisher sends to 1000 subscribers on one topic, with 16 messages in flight
kind: flow
publishers: 1
subscribers: 1000
window: 16
warm_up: 2s
duration: 10s
---
name: pairs
about: 50 publisher-subscriber pairs, each with 16 messages in flight
kind: flow
publishers: 50
subscribers: 50
window: 16
warm_up: 2s
duration: 10s
---
name: fanin
about: 100 publishers send to one wildcard subscriber at QoS 1, each with 8 messages in flight
kind: flow
publishers: 100
subscribers: 1
subscribe: all
qos: 1
window: 8 # 800 in total, because many brokers drop messages once 1000 are queued for a client
warm_up: 2s
duration: 10s
---
name: shared
about: 50 publishers send to one topic with a shared subscription group of 4 subscribers
kind: flow
publishers: 50
topics: 1
subscribers: 4
members: 4
window: 16
warm_up: 2s
duration: 10s
---
name: retained
about: store 100,000 retained messages, deliver them to a new subscriber, then delete them
kind: retained
publishers: 4
subscribers: 1
messages: 25000
qos: 1
window: 256
---
name: offline
about: queue 100,000 QoS 1 messages for 100 offline sessions, then reconnect and receive them
kind: offline
publishers: 100
subscribers: 100
messages: 1000
qos: 1
window: 16
---
name: churn
about: 100 fixed-rate QoS 1 pairs exchange messages while other clients connect, subscribe and disconnect
kind: churn
clients: 1000
publishers: 100
subscribers: 100
qos: 1
rate: 50
churn_rate: 500
warm_up: 2s
duration: 15s
---
name: storm
about: 10,000 clients lose their connections and reconnect at once while 50 fixed-rate pairs exchange messages
kind: storm
clients: 10000
subscribed: true
publishers: 50
subscribers: 50
qos: 1
rate: 20
duration: 15s
---
name: queue
about: fill a durable queue (16 publishers, 256 messages in flight each), then drain it (one group of 4 consumers)
kind: queue
version: "5"
publishers: 16
subscribers: 4
members: 4
payload: 1024
qos: 1
window: 256
messages: 10000
---
name: queue-groups
about: fill a durable queue, then read all of it with each of 10 groups of 2 consumers
kind: queue
version: "5"
publishers: 16
subscribers: 20
members: 2
payload: 1024
qos: 1
window: 256
messages: 2000
---
name: queue-both
about: publish to a durable queue and consume from it at the same time
kind: queue
version: "5"
publishers: 16
subscribers: 4
members: 4
payload: 1024
qos: 1
window: 256
warm_up: 2s
duration: 15s
---
name: queue-partitions
about: like the queue scenario, but with 4000 message keys to spread the load over the queue's partitions
kind: queue
version: "5"
publishers: 16
subscribers: 4
members: 4
keys: 4000
payload: 1024
qos: 1
window: 256
messages: 10000
---
name: fleet
about: devices receive a broadcast, disconnect with wills or reconnect, all at once, while bystander pairs measure latency
kind: fleet
clients: 18000
events: broadcast,disconnect,reconnect
publishers: 4
subscribers: 4
qos: 1
rate: 250
duration: 2s
drain: 5s
