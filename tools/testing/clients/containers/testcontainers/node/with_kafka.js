// with_kafka.js IMAGE MODE COMMAND...: runs the command while the module's container runs. BOOTSTRAP has its address.
'use strict';

const { execFileSync } = require('node:child_process');
const fs = require('node:fs');
const { KafkaContainer } = require('@testcontainers/kafka');
const { Wait } = require('testcontainers');

const SASL_PORT = 9096;

async function main([image, mode, command, ...words]) {
  // Without a strategy, the module waits for no broker. With testcontainers 12.2.4 it also ignores this one, so package.json has 12.2.0.
  const container = new KafkaContainer(image).withWaitStrategy(Wait.forListeningPorts());
  if (mode.includes('kraft')) container.withKraft();
  if (mode.includes('sasl')) {
    const keystore = { content: fs.readFileSync(process.env.KEYSTORE), passphrase: process.env.KEYSTORE_PASSWORD };
    const sasl = { mechanism: 'SCRAM-SHA-512', user: { name: 'shop', password: 'shop-secret' } };
    container.withSaslSslListener({ port: SASL_PORT, sasl, keystore });
  }
  const kafka = await container.start();
  try {
    const BOOTSTRAP = `${kafka.getHost()}:${kafka.getMappedPort(mode.includes('sasl') ? SASL_PORT : 9093)}`;
    execFileSync(command, words, { env: { ...process.env, BOOTSTRAP }, stdio: 'inherit' });
  } finally {
    await kafka.stop();
  }
}

main(process.argv.slice(2));
