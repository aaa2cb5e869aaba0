//! The imports beyond `google/protobuf/` that serializers do not register, because Confluent's registry has them built in.
//!
//! Decoding needs only the names, types and numbers of their fields, which are declared here.

const WEEKDAYS: &str = "DAY_OF_WEEK_UNSPECIFIED MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY SATURDAY SUNDAY";
const MONTHS: &str =
    "MONTH_UNSPECIFIED JANUARY FEBRUARY MARCH APRIL MAY JUNE JULY AUGUST SEPTEMBER OCTOBER NOVEMBER DECEMBER";
const PERIODS: &str = "CALENDAR_PERIOD_UNSPECIFIED DAY WEEK FORTNIGHT MONTH QUARTER HALF YEAR";

/// The source of a built-in file.
pub(super) fn source(path: &str) -> Option<String> {
    let (directory, file) = path.strip_suffix(".proto")?.rsplit_once('/')?;
    let declarations = match (directory, file) {
        // It declares only options, which are ignored.
        ("confluent", "meta") => String::new(),
        ("confluent/type", "decimal") => message("Decimal", "bytes value, uint32 precision, int32 scale"),
        ("confluent/type", "variant") => message("Variant", "bytes metadata, bytes value"),
        ("confluent/types", "decimal") => r#"import public "confluent/type/decimal.proto";"#.into(),
        ("google/type", file) => google_type(file)?,
        _ => return None,
    };
    Some(format!(r#"syntax = "proto3"; package {}; {declarations}"#, directory.replace('/', ".")))
}

fn google_type(file: &str) -> Option<String> {
    let import = |name: &str| format!(r#"import "google/protobuf/{name}.proto";"#);
    Some(match file {
        "calendar_period" => enumeration("CalendarPeriod", PERIODS),
        "color" => {
            import("wrappers")
                + &message("Color", "float red, float green, float blue, .google.protobuf.FloatValue alpha")
        }
        "date" => message("Date", "int32 year, int32 month, int32 day"),
        "datetime" => {
            let fields = "int32 year, int32 month, int32 day, int32 hours, int32 minutes, int32 seconds, int32 nanos, \
                          .google.protobuf.Duration utc_offset, TimeZone time_zone";
            [import("duration"), message("DateTime", fields), message("TimeZone", "string id, string version")].concat()
        }
        "dayofweek" => enumeration("DayOfWeek", WEEKDAYS),
        "decimal" => message("Decimal", "string value"),
        "expr" => message("Expr", "string expression, string title, string description, string location"),
        "fraction" => message("Fraction", "int64 numerator, int64 denominator"),
        "interval" => {
            let fields = ".google.protobuf.Timestamp start_time, .google.protobuf.Timestamp end_time";
            import("timestamp") + &message("Interval", fields)
        }
        "latlng" => message("LatLng", "double latitude, double longitude"),
        "localized_text" => message("LocalizedText", "string text, string language_code"),
        "money" => message("Money", "string currency_code, int64 units, int32 nanos"),
        "month" => enumeration("Month", MONTHS),
        "phone_number" => {
            message("PhoneNumber", "optional string e164_number, ShortCode short_code, string extension")
                + &message("ShortCode", "string region_code, string number")
        }
        "postal_address" => message(
            "PostalAddress",
            "int32 revision, string region_code, string language_code, string postal_code, string sorting_code, \
             string administrative_area, string locality, string sublocality, repeated string address_lines, \
             repeated string recipients, string organization",
        ),
        "quaternion" => message("Quaternion", "double x, double y, double z, double w"),
        "timeofday" => message("TimeOfDay", "int32 hours, int32 minutes, int32 seconds, int32 nanos"),
        _ => return None,
    })
}

/// The fields are numbered from 1.
fn message(name: &str, fields: &str) -> String {
    let fields = fields.split(',').zip(1..).map(|(field, number)| format!("{field} = {number};"));
    format!("message {name} {{ {} }}", String::from_iter(fields))
}

/// The values are numbered from 0.
fn enumeration(name: &str, values: &str) -> String {
    let values = values.split(' ').zip(0..).map(|(value, number)| format!("{value} = {number};"));
    format!("enum {name} {{ {} }}", String::from_iter(values))
}
