mod from_yaml;
