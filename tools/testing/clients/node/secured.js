// kafkajs with TLS and SCRAM: produces the name of its topic, and prints what it reads back. security/test_all_paths.py runs it.
'use strict';

const fs = require('node:fs');
const { Kafka, logLevel } = require('kafkajs');

const { BOOTSTRAP, NAME: topic, CA, LOGIN, PASSWORD } = process.env;
const kafka = new Kafka({
  brokers: BOOTSTRAP.split(','),
  ssl: { ca: [fs.readFileSync(CA)] },
  sasl: { mechanism: 'scram-sha-512', username: LOGIN, password: PASSWORD },
  connectionTimeout: 30000,
  authenticationTimeout: 30000,
  logLevel: logLevel.NOTHING,
});

async function main() {
  const producer = kafka.producer();
  await producer.connect();
  await producer.send({ topic, acks: -1, messages: [{ value: topic }] });
  await producer.disconnect();

  const consumer = kafka.consumer({ groupId: topic, maxWaitTimeInMs: 200 });
  await consumer.connect();
  await consumer.subscribe({ topics: [topic], fromBeginning: true });
  const value = await new Promise((resolve, reject) => {
    consumer.run({ eachMessage: async ({ message }) => resolve(message.value) }).catch(reject);
  });
  await consumer.disconnect();
  console.log(String(value));
}

main();
