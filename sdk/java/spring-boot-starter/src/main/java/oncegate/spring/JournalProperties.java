package oncegate.spring;

import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.List;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.boot.convert.DurationUnit;

/** The starter's settings. A misspelt one fails at start-up, rather than with the first payment. */
@ConfigurationProperties(prefix = "oncegate.journal", ignoreUnknownFields = false)
record JournalProperties(
    @DefaultValue List<String> routes,
    @DefaultValue("10s") @DurationUnit(ChronoUnit.SECONDS) Duration idleTimeout) {}
