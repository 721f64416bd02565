<?xml version="1.0" encoding="UTF-8"?>
<!-- The libraries of the OpenMessaging Benchmark's framework that Apache Kafka's class path lacks. setup.sh copies them into the build folder. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>flowstone</groupId>
  <artifactId>libraries-for-omb</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency><groupId>com.beust</groupId><artifactId>jcommander</artifactId><version>1.48</version></dependency>
    <dependency><groupId>com.google.code.findbugs</groupId><artifactId>jsr305</artifactId><version>3.0.2</version></dependency>
    <dependency><groupId>io.javalin</groupId><artifactId>javalin</artifactId><version>1.3.0</version></dependency>
    <dependency><groupId>org.apache.bookkeeper.stats</groupId><artifactId>prometheus-metrics-provider</artifactId><version>4.14.4</version></dependency>
    <dependency><groupId>org.asynchttpclient</groupId><artifactId>async-http-client</artifactId><version>2.12.3</version></dependency>
    <dependency><groupId>org.projectlombok</groupId><artifactId>lombok</artifactId><version>1.18.48</version></dependency>
  </dependencies>
</project>
